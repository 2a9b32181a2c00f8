package process

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/fairlead-platform/fairlead/internal/host/sockdiag"
)

// Info holds fields of /proc/PID/stat.
type Info struct {
	PID     int
	Name    string
	State   byte // see proc(5)
	Parent  int
	session int
	Start   uint64 // clock ticks since boot

	ownTime, reapedTime time.Duration // CPU time of the process, and of the children that it has waited for
	residentPages       int64
}

// Exited reports whether the process is a zombie or dead.
func (i Info) Exited() bool { return i.State == 'Z' || i.State == 'X' }

// Stat returns information about a process, or os.ErrNotExist if it does not exist.
func Stat(pid int) (Info, error) {
	// This runs every second for every instance, and os.ReadFile makes three times the system calls.
	path := "/proc/" + strconv.Itoa(pid) + "/stat"
	fd, err := syscall.Open(path, syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		return Info{}, &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer syscall.Close(fd)
	var buf [1024]byte // covers the fields that are parsed
	n, err := syscall.Read(fd, buf[:])
	if err != nil {
		return Info{}, &os.PathError{Op: "read", Path: path, Err: err}
	}
	return parseStat(string(buf[:n]))
}

// parseStat reads /proc/PID/stat. The name is in parentheses and may hold any
// character, parentheses and spaces included.
func parseStat(s string) (Info, error) {
	open, end := strings.IndexByte(s, '('), strings.LastIndexByte(s, ')')
	f := strings.Fields(s[end+1:]) // f[0] is the third field
	if open < 0 || end < open || len(f) < 20 {
		return Info{}, fmt.Errorf("cannot parse process status %q: missing fields", s)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(s[:open]))
	parent, perr := strconv.Atoi(f[1])
	session, serr := strconv.Atoi(f[3])
	start, terr := strconv.ParseUint(f[19], 10, 64)
	if err := errors.Join(err, perr, serr, terr); err != nil {
		return Info{}, fmt.Errorf("cannot parse process status %q: %w", s, err)
	}
	info := Info{PID: pid, Name: s[open+1 : end], State: f[0][0], Parent: parent, session: session, Start: start}
	info.parseUsage(f)
	return info, nil
}

// List returns all visible processes, omitting those that exit during the scan.
func List() ([]Info, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, fmt.Errorf("cannot list processes: %w", err)
	}
	var out []Info
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		if p, err := Stat(pid); err == nil {
			out = append(out, p)
		}
	}
	return out, nil
}

// openSockets returns the /proc/PID/fd paths of a process's sockets, keyed by inode.
func openSockets(pid int) map[uint64]string {
	dir := "/proc/" + strconv.Itoa(pid) + "/fd"
	entries, _ := os.ReadDir(dir) // the process may have exited
	out := map[uint64]string{}
	for _, e := range entries {
		link := filepath.Join(dir, e.Name())
		if inode, ok := socketInode(link); ok {
			out[inode] = link
		}
	}
	return out
}

func socketInode(fdPath string) (uint64, bool) {
	to, err := os.Readlink(fdPath)
	text, ok := strings.CutPrefix(to, "socket:[")
	if err != nil || !ok {
		return 0, false
	}
	inode, err := strconv.ParseUint(strings.TrimSuffix(text, "]"), 10, 64)
	return inode, err == nil
}

// readSockets returns the TCP sockets in a process's network namespace that are in a state.
func readSockets(pid int, state sockdiag.State) ([]sockdiag.Socket, error) {
	var out []sockdiag.Socket
	for _, table := range []string{"tcp", "tcp6"} {
		name := fmt.Sprintf("/proc/%d/net/%s", pid, table)
		f, err := os.Open(name)
		if errors.Is(err, os.ErrNotExist) {
			continue // a machine without IPv6
		}
		if err != nil {
			return nil, fmt.Errorf("cannot list listening sockets: %w", err)
		}
		l, err := parseSockets(f, state)
		f.Close()
		if err != nil {
			return nil, fmt.Errorf("cannot read listening sockets from %s: %w", name, err)
		}
		out = append(out, l...)
	}
	return out, nil
}

// HasConnection reports whether the local address has an established connection. It returns true on
// error.
func HasConnection(localAddr netip.AddrPort) bool {
	return hasConnectionInState(localAddr, sockdiag.Established)
}

// HasHalfClosedConnection reports whether the local address has a connection that only the peer has
// closed. It returns true on error.
func HasHalfClosedConnection(localAddr netip.AddrPort) bool {
	return hasConnectionInState(localAddr, sockdiag.CloseWait)
}

// hasConnectionInState reports whether localAddr has a TCP connection in a state. It returns true on error.
func hasConnectionInState(localAddr netip.AddrPort, state sockdiag.State) bool {
	sockets, err := sockdiag.Query(state, localAddr.Port())
	if err != nil { // the kernel may lack sock_diag
		sockets, err = readSockets(os.Getpid(), state)
	}
	return err != nil || slices.ContainsFunc(sockets, func(s sockdiag.Socket) bool { return s.Addr == localAddr })
}

// BootID returns an ID that changes whenever the machine boots.
func BootID() (string, error) {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("cannot read the boot ID: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}
