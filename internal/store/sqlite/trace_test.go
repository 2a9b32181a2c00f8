//go:build integration && slow

package sqlite

import (
	"bufio"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
)

// replay applies the output of strace -f -xx to a model of dir. It calls onOutput at the start of
// each write to stdout.
func replay(trace, dir string, onOutput func(*disk, string)) error {
	f, err := os.Open(trace)
	if err != nil {
		return err
	}
	p := &player{disk: newDisk(dir), onOutput: onOutput, unfinished: map[string]*call{}}
	lines := bufio.NewReaderSize(f, 1<<20)
	for {
		line, err := lines.ReadString('\n')
		if errors.Is(err, io.EOF) {
			return f.Close()
		}
		if err != nil {
			return err
		}
		if err := p.line(strings.TrimSuffix(line, "\n")); err != nil {
			return fmt.Errorf("%w in trace line %.200s", err, line)
		}
	}
}

// call is a traced system call.
type call struct {
	name      string
	args      []string
	onSuccess func() // set for syncs
}

type player struct {
	disk       *disk
	onOutput   func(*disk, string)
	unfinished map[string]*call // keyed by thread ID
}

// line replays "PID name(args) = result", or its unfinished or resumed part.
func (p *player) line(line string) error {
	thread, rest, ok := strings.Cut(line, " ")
	if !ok {
		return errors.New("no call")
	}
	rest = strings.TrimLeft(rest, " ")
	if strings.HasPrefix(rest, "+++") || strings.HasPrefix(rest, "???(") || strings.HasPrefix(rest, "<... ??? ") ||
		strings.HasSuffix(rest, "<detached ...>") {
		return nil // a thread exited, possibly before strace could read its last call
	}
	if strings.HasPrefix(rest, "<... ") {
		c := p.unfinished[thread]
		if c == nil {
			return errors.New("resumed call was never started")
		}
		delete(p.unfinished, thread)
		return p.end(c, rest)
	}
	name, args, ok := strings.Cut(rest, "(")
	if !ok {
		return errors.New("no arguments")
	}
	c := &call{name: name}
	if partial, ok := strings.CutSuffix(args, "<unfinished ...>"); ok {
		c.args = splitArgs(partial)
		p.unfinished[thread] = c
		return p.begin(c)
	}
	c.args = splitArgs(args[:max(0, strings.LastIndex(args, ")"))])
	if err := p.begin(c); err != nil {
		return err
	}
	return p.end(c, rest)
}

// splitArgs can ignore quoting because strings are hex-encoded.
func splitArgs(s string) []string {
	args := strings.Split(strings.TrimSpace(s), ",")
	for i := range args {
		args[i] = strings.TrimSpace(args[i])
	}
	return args
}

func unquote(s string) ([]byte, error) {
	if strings.HasSuffix(s, "...") {
		return nil, errors.New("truncated string")
	}
	return hex.DecodeString(strings.ReplaceAll(strings.Trim(s, `"`), `\x`, ""))
}

// begin applies the effects of entering a call: freeing a descriptor, printing a line, or fixing the
// writes that a sync covers.
func (p *player) begin(c *call) error {
	fd, _ := strconv.Atoi(c.args[0]) // unused if the call takes no descriptor
	switch c.name {
	case "close":
		delete(p.disk.open, fd)
	case "write":
		if fd != 1 {
			return nil
		}
		b, err := unquote(c.args[1])
		p.onOutput(p.disk, string(b))
		return err
	case "fsync", "fdatasync":
		c.onSuccess = p.disk.startSync(fd)
	}
	return nil
}

// end applies the effects of a call if it succeeded.
func (p *player) end(c *call, line string) error {
	_, after, ok := cutLast(line, " = ")
	if !ok {
		return errors.New("no result")
	}
	result, err := strconv.Atoi(strings.Fields(after)[0])
	if err != nil {
		return nil // "?": the process exited during the call
	}
	if result < 0 {
		return nil
	}
	return p.done(c, result)
}

func cutLast(s, sep string) (before, after string, ok bool) {
	i := strings.LastIndex(s, sep)
	if i < 0 {
		return s, "", false
	}
	return s[:i], s[i+len(sep):], true
}

func (p *player) done(c *call, result int) error {
	fd, _ := strconv.Atoi(c.args[0])
	switch c.name {
	case "open", "openat":
		path, err := unquote(c.args[map[string]int{"open": 0, "openat": 1}[c.name]])
		p.disk.opened(string(path), result)
		return err
	case "unlink", "unlinkat":
		path, err := unquote(c.args[map[string]int{"unlink": 0, "unlinkat": 1}[c.name]])
		p.disk.removed(string(path))
		return err
	case "fsync", "fdatasync":
		c.onSuccess()
	case "ftruncate":
		size, err := strconv.ParseInt(c.args[1], 10, 64)
		p.disk.wrote(fd, change{at: size})
		return err
	case "pwrite64":
		data, err := unquote(c.args[1])
		if err != nil {
			return err
		}
		at, err := strconv.ParseInt(c.args[3], 10, 64)
		p.disk.wrote(fd, change{at: at, data: data[:result]})
		return err
	case "write":
		if fd != 1 && p.disk.open[fd] != nil {
			return errors.New("writes without an offset are not supported")
		}
	case "rename", "renameat", "renameat2":
		return errors.New("renames are not supported")
	}
	return nil
}
