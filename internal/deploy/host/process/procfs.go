package process

import (
	"bytes"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Info is one process as /proc shows it.
type Info struct {
	PID     int
	Name    string
	State   byte // 'Z' and 'X' have ended
	Parent  int
	session int
	Start   uint64 // clock ticks since boot
	exit    int    // wait status of one that has ended; zero also when it may not be seen
}

// Exited reports whether the process is a zombie or dead.
func (p Info) Exited() bool { return p.State == 'Z' || p.State == 'X' }

// Stat looks at one process; it is os.ErrNotExist when there is none.
func Stat(pid int) (Info, error) {
	b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/stat")
	if err != nil {
		return Info{}, err
	}
	return parseStat(string(b))
}

// parseStat reads /proc/PID/stat. The name is in parentheses and may hold any
// character, parentheses and spaces included.
func parseStat(s string) (Info, error) {
	open, end := strings.IndexByte(s, '('), strings.LastIndexByte(s, ')')
	if open < 0 || end < open {
		return Info{}, fmt.Errorf("cannot read process state %q: no name", s)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(s[:open]))
	if err != nil {
		return Info{}, fmt.Errorf("cannot read process state %q: %w", s, err)
	}
	f := strings.Fields(s[end+1:]) // f[0] is the third field
	if len(f) < 20 {
		return Info{}, fmt.Errorf("cannot read process state %q: %d fields", s, len(f)+2)
	}
	parent, perr := strconv.Atoi(f[1])
	session, serr := strconv.Atoi(f[3])
	start, terr := strconv.ParseUint(f[19], 10, 64)
	if err := errors.Join(perr, serr, terr); err != nil {
		return Info{}, fmt.Errorf("cannot read process state %q: %w", s, err)
	}
	p := Info{PID: pid, Name: s[open+1 : end], State: f[0][0], Parent: parent, session: session, Start: start}
	if len(f) > 49 {
		p.exit, _ = strconv.Atoi(f[49])
	}
	return p, nil
}

// List lists every process that can be seen. Those that end meanwhile are left out.
func List() ([]Info, error) {
	d, err := os.Open("/proc")
	if err != nil {
		return nil, fmt.Errorf("cannot list processes: %w", err)
	}
	defer d.Close()
	names, err := d.Readdirnames(-1)
	if err != nil {
		return nil, fmt.Errorf("cannot list processes: %w", err)
	}
	var out []Info
	for _, name := range names {
		pid, err := strconv.Atoi(name)
		if err != nil {
			continue
		}
		if p, err := Stat(pid); err == nil {
			out = append(out, p)
		}
	}
	return out, nil
}

// environAll is the whole environment that a process began with, :: name → value.
func environAll(pid int) map[string]string {
	b, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/environ")
	if err != nil {
		return nil
	}
	out := map[string]string{}
	for kv := range bytes.SplitSeq(b, []byte{0}) {
		if k, v, ok := strings.Cut(string(kv), "="); ok {
			out[k] = v
		}
	}
	return out
}

// socketsOf gives the sockets that a process holds open, :: inode → link.
func socketsOf(pid int) map[uint64]string {
	dir := "/proc/" + strconv.Itoa(pid) + "/fd"
	d, err := os.Open(dir)
	if err != nil {
		return nil
	}
	defer d.Close()
	names, err := d.Readdirnames(-1)
	if err != nil {
		return nil
	}
	out := map[uint64]string{}
	for _, n := range names {
		link := filepath.Join(dir, n)
		if inode, ok := socketAt(link); ok {
			out[inode] = link
		}
	}
	return out
}

func socketAt(link string) (uint64, bool) {
	to, err := os.Readlink(link)
	if err != nil {
		return 0, false
	}
	text, ok := strings.CutPrefix(to, "socket:[")
	if !ok {
		return 0, false
	}
	inode, err := strconv.ParseUint(strings.TrimSuffix(text, "]"), 10, 64)
	return inode, err == nil
}

// machineListeners are all listening TCP sockets of the machine.
func machineListeners() ([]listener, error) {
	var out []listener
	for _, name := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		f, err := os.Open(name)
		if errors.Is(err, os.ErrNotExist) {
			continue // a machine without IPv6
		}
		if err != nil {
			return nil, fmt.Errorf("cannot see listening sockets: %w", err)
		}
		l, err := parseListeners(f)
		f.Close()
		if err != nil {
			return nil, fmt.Errorf("cannot see listening sockets in %s: %w", name, err)
		}
		out = append(out, l...)
	}
	return out, nil
}

// States of a TCP connection, as the kernel writes them.
const (
	established = "01"
	closeWait   = "08" // closed from afar, and not from here
)

// HasConnection says that a connection to the address is open; also when it cannot tell.
func HasConnection(to netip.AddrPort) bool { return anyConnection(to, established) }

// HasHalfClosedConnection says that a connection to the address was closed from afar, and is
// not closed at the address; also when it cannot tell.
func HasHalfClosedConnection(to netip.AddrPort) bool { return anyConnection(to, closeWait) }

func anyConnection(to netip.AddrPort, state string) bool {
	for _, name := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		b, err := os.ReadFile(name)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil || hasConnection(string(b), to, state) {
			return true
		}
	}
	return false
}

func hasConnection(table string, to netip.AddrPort, state string) bool {
	for line := range strings.Lines(table) {
		f := strings.Fields(line)
		if len(f) < 4 || f[3] != state {
			continue
		}
		if a, ok := parseHexAddr(f[1]); ok && a == to {
			return true
		}
	}
	return false
}

// BootID returns an ID that changes whenever the machine boots.
func BootID() (string, error) {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("cannot read the machine's boot identity: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

// carries reports whether a process has the instance's ID in its environment. It runs for every
// process on the machine, so it avoids parsing the whole environment.
func carries(p Info, instance string) bool {
	b, _ := os.ReadFile("/proc/" + strconv.Itoa(p.PID) + "/environ") // unreadable means no
	return strings.Contains("\x00"+string(b), "\x00"+EnvInstance+"="+instance+"\x00")
}
