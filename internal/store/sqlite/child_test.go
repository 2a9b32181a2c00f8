package sqlite

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/store"
)

// These environment variables configure a child: this test binary, run again as a store client. It
// prints each line with one write call.
const (
	childMode = "FAIRLEAD_STORE_CHILD"
	childPath = "FAIRLEAD_STORE_PATH"
	childSync = "FAIRLEAD_STORE_SYNCHRONOUS"
)

// childWrites is the number of documents that writeConcurrently writes.
const childWrites = 200

// childCheckpoint makes a child checkpoint every few commits.
const childCheckpoint = 64

// runChild runs the child's workload and exits. It returns if this process is not a child.
func runChild() {
	mode := os.Getenv(childMode)
	if mode == "" {
		return
	}
	if mode == "count" {
		os.Exit(count(os.Getenv(childPath)))
	}
	run := map[string]func(*Store) error{"hold": hold, "write": writeConcurrently, "faulty": writeOnFaultyDisk, "slow": writeOnSlowDisk, "commands": runCommands}[mode]
	s, err := Open(Options{Path: os.Getenv(childPath), synchronous: os.Getenv(childSync), checkpointPages: childCheckpoint})
	if err == nil {
		err = run(s)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "child:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// command returns a command that runs a child, prefixed by an optional wrapper such as strace.
func command(mode, path string, before ...string) *exec.Cmd {
	args := append(before, os.Args[0])
	c := exec.Command(args[0], args[1:]...)
	c.Env = append(os.Environ(), childMode+"="+mode, childPath+"="+path)
	c.Stderr = os.Stderr
	return c
}

// startChild starts c and kills it when the test finishes.
func startChild(t *testing.T, c *exec.Cmd) (lines *bufio.Scanner, stdin io.WriteCloser) {
	t.Helper()
	out, err := c.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	in, err := c.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if c.ProcessState == nil {
			_ = c.Process.Kill()
			_ = c.Wait()
		}
	})
	return bufio.NewScanner(out), in
}

// count prints the number of documents, reading the database directly.
func count(path string) int {
	db, err := openFile(path, "ro")
	if err == nil {
		var n int
		err = errors.Join(db.QueryRow("SELECT count(*) FROM documents").Scan(&n), db.Close())
		fmt.Println(n)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "child:", err)
		return 1
	}
	return 0
}

// hold keeps the store open until stdin closes.
func hold(s *Store) error {
	fmt.Println("open")
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		return err
	}
	return s.Close()
}

// writeConcurrently writes documents from 4 goroutines and prints the name of each
// after Apply has returned. It does not close the store.
func writeConcurrently(s *Store) error {
	const writers, each = 4, childWrites / 4
	errs := make(chan error, writers)
	for i := range writers {
		go func() {
			for j := range each {
				if j == each/2 {
					awaitCheckpoint(s.options.Path)
				}
				if err := writeAndAck(s, fmt.Sprintf("w%d-%03d", i, j)); err != nil {
					errs <- err
					return
				}
			}
			errs <- nil
		}()
	}
	for range writers {
		if err := <-errs; err != nil {
			return err
		}
	}
	return nil
}

// awaitCheckpoint waits up to a minute for a checkpoint to grow the database file.
func awaitCheckpoint(path string) {
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(time.Millisecond) {
		if st, err := os.Stat(path); err == nil && st.Size() > pageBytes {
			return
		}
	}
}

func writeAndAck(s *Store, name string) error {
	if _, err := s.Apply(context.Background(), putRequest(name)); err != nil {
		return err
	}
	_, err := fmt.Fprintf(os.Stdout, "ack %s\n", name)
	return err
}

// putRequest returns a transaction that creates the named document.
func putRequest(name string) store.Transaction {
	return store.Transaction{ID: name, Writes: []store.Write{{Key: store.Key{Kind: "thing", Name: name}, Body: fmt.Appendf(nil, `{"name":%q}`, name)}}}
}

// missing returns the names whose documents are absent or have the wrong body.
func missing(s *Store, names []string) ([]string, error) {
	list, _, err := s.List(context.Background(), store.Query{Kind: "thing"})
	if err != nil {
		return nil, err
	}
	bodies := map[string]string{} // keyed by name
	for _, d := range list {
		bodies[d.Name] = string(d.Body)
	}
	var lost []string
	for _, name := range names {
		if bodies[name] != string(putRequest(name).Writes[0].Body) {
			lost = append(lost, name)
		}
	}
	return lost, nil
}

// writeOnFaultyDisk writes 60 documents, three at a time, retrying after disk errors.
func writeOnFaultyDisk(s *Store) error {
	var tally faultCounts
	for round := range 20 {
		var all sync.WaitGroup
		errs := make([]error, 3)
		for i := range errs {
			all.Go(func() { errs[i] = tally.writeUntilDone(s, fmt.Sprintf("f%02d-%d", round, i)) })
		}
		all.Wait()
		for _, err := range errs {
			if err != nil {
				return err
			}
		}
	}
	fmt.Printf("failed %d unknown %d\n", tally.failed, tally.unknown)
	return nil // skip Close to simulate a crash
}

// runCommands executes "apply NAME", "abandon NAME" (apply with a short timeout) and "get NAME" from
// stdin, and prints each result.
func runCommands(s *Store) error {
	fmt.Println("open")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		verb, name, _ := strings.Cut(lines.Text(), " ")
		var err error
		switch verb {
		case "apply":
			_, err = s.Apply(context.Background(), putRequest(name))
		case "abandon":
			ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
			_, err = s.Apply(ctx, putRequest(name))
			cancel()
		default:
			_, err = s.Get(context.Background(), store.Key{Kind: "thing", Name: name})
		}
		switch {
		case err == nil:
			fmt.Println("done")
		case errors.Is(err, store.ErrUnknown) && errors.Is(err, store.ErrGone):
			fmt.Println("unknown gone")
		case errors.Is(err, store.ErrGone):
			fmt.Println("gone")
		case errors.Is(err, store.ErrUnknown):
			fmt.Println("unknown")
		case errors.Is(err, store.ErrReadOnly):
			fmt.Println("read-only")
		case errors.Is(err, store.ErrNotFound):
			fmt.Println("not found")
		default:
			fmt.Println(err)
		}
	}
	return s.Close()
}

type childSession struct {
	*testing.T
	lines *bufio.Scanner
	stdin io.Writer
}

func (c *childSession) expect(want string) {
	c.Helper()
	if !c.lines.Scan() || c.lines.Text() != want {
		c.Fatalf("child output = %q, want %q", c.lines.Text(), want)
	}
}

func (c *childSession) send(line, want string) {
	c.Helper()
	if _, err := fmt.Fprintln(c.stdin, line); err != nil {
		c.Fatal(err)
	}
	c.Logf("%s", line)
	c.expect(want)
}
