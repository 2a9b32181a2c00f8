package process

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Info holds fields of /proc/PID/stat.
type Info struct {
	PID     int
	Name    string
	State   byte // see proc(5)
	Parent  int
	session int
	Start   uint64 // clock ticks since boot
	exit    int    // wait status after exit; zero if access is denied
}

// Exited reports whether the process is a zombie or dead.
func (i Info) Exited() bool { return i.State == 'Z' || i.State == 'X' }

// Stat returns information about a process, or os.ErrNotExist if it does not exist.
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
		return Info{}, fmt.Errorf("cannot parse process status %q: missing command name", s)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(s[:open]))
	if err != nil {
		return Info{}, fmt.Errorf("cannot parse process status %q: %w", s, err)
	}
	f := strings.Fields(s[end+1:]) // f[0] is the third field
	if len(f) < 20 {
		return Info{}, fmt.Errorf("cannot parse process status %q: only %d fields", s, len(f)+2)
	}
	parent, perr := strconv.Atoi(f[1])
	session, serr := strconv.Atoi(f[3])
	start, terr := strconv.ParseUint(f[19], 10, 64)
	if err := errors.Join(perr, serr, terr); err != nil {
		return Info{}, fmt.Errorf("cannot parse process status %q: %w", s, err)
	}
	p := Info{PID: pid, Name: s[open+1 : end], State: f[0][0], Parent: parent, session: session, Start: start}
	if len(f) > 49 {
		p.exit, _ = strconv.Atoi(f[49])
	}
	return p, nil
}

// List returns all visible processes, omitting those that exit during the scan.
func List() ([]Info, error) {
	names, err := readDirNames("/proc")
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

// readEnviron returns a process's initial environment, or nil if it is unreadable.
func readEnviron(pid int) map[string]string {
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

// openSockets returns the /proc/PID/fd paths of a process's sockets, keyed by inode.
func openSockets(pid int) map[uint64]string {
	dir := "/proc/" + strconv.Itoa(pid) + "/fd"
	names, _ := readDirNames(dir) // the process may have exited
	out := map[uint64]string{}
	for _, n := range names {
		link := filepath.Join(dir, n)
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

// machineListeners returns all listening TCP sockets on the machine.
func machineListeners() ([]listener, error) {
	var out []listener
	for _, name := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		f, err := os.Open(name)
		if errors.Is(err, os.ErrNotExist) {
			continue // a machine without IPv6
		}
		if err != nil {
			return nil, fmt.Errorf("cannot list listening sockets: %w", err)
		}
		l, err := parseListeners(f)
		f.Close()
		if err != nil {
			return nil, fmt.Errorf("cannot read listening sockets from %s: %w", name, err)
		}
		out = append(out, l...)
	}
	return out, nil
}

// TCP states in /proc/net/tcp.
const (
	tcpEstablished = "01"
	tcpCloseWait   = "08" // closed by the peer but not locally
)

// HasConnection reports whether the local address has an established connection. It returns true on
// error.
func HasConnection(localAddr netip.AddrPort) bool {
	return hasConnectionInState(localAddr, tcpEstablished)
}

// HasHalfClosedConnection reports whether the local address has a connection that only the peer has
// closed. It returns true on error.
func HasHalfClosedConnection(localAddr netip.AddrPort) bool {
	return hasConnectionInState(localAddr, tcpCloseWait)
}

// hasConnectionInState reports whether localAddr has a TCP connection in a state such as
// tcpEstablished. It returns true on error.
func hasConnectionInState(localAddr netip.AddrPort, hexState string) bool {
	for _, name := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		b, err := os.ReadFile(name)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil || tableHasConnection(string(b), localAddr, hexState) {
			return true
		}
	}
	return false
}

func tableHasConnection(procNetTCP string, localAddr netip.AddrPort, hexState string) bool {
	for line := range strings.Lines(procNetTCP) {
		f := strings.Fields(line)
		if len(f) < 4 || f[3] != hexState {
			continue
		}
		if a, ok := parseHexAddr(f[1]); ok && a == localAddr {
			return true
		}
	}
	return false
}

// BootID returns an ID that changes whenever the machine boots.
func BootID() (string, error) {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("cannot read the boot ID: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

// envHasInstanceID reports whether a process has the instance's ID in its environment.
func envHasInstanceID(p Info, instance string) bool {
	b, _ := os.ReadFile("/proc/" + strconv.Itoa(p.PID) + "/environ") // unreadable means no
	return strings.Contains("\x00"+string(b), "\x00"+EnvInstance+"="+instance+"\x00")
}

func readDirNames(dir string) ([]string, error) {
	d, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	return d.Readdirnames(-1)
}

// Environment variables that identify the processes of an instance, even without its record.
const (
	EnvInstance = "FAIRLEAD_INSTANCE"
	EnvHost     = "FAIRLEAD_HOST"
)

// InstanceProcess is an instance's main process or one of its descendants. Any Fairlead host process
// on this machine may have started the instance.
type InstanceProcess struct {
	Info
	Env           map[string]string
	SessionLeader bool
}

// Discover returns the running processes of all instances on this machine, oldest first. It
// recognizes them by EnvHost, and omits the calling process.
func Discover() ([]InstanceProcess, error) {
	all, err := List()
	var found []InstanceProcess
	for _, p := range all {
		if env := readEnviron(p.PID); env[EnvHost] != "" && !p.Exited() && p.PID != os.Getpid() {
			found = append(found, InstanceProcess{p, env, p.session == p.PID})
		}
	}
	slices.SortFunc(found, func(a, b InstanceProcess) int { return cmp.Compare(a.Start, b.Start) })
	return found, err
}

// Command returns the process's arguments and working directory. Each is empty if unreadable.
func (i Info) Command() (args []string, dir string) {
	if b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", i.PID)); err == nil {
		args = strings.Split(strings.TrimSuffix(string(b), "\x00"), "\x00")
	}
	dir, _ = os.Readlink(fmt.Sprintf("/proc/%d/cwd", i.PID))
	return args, dir
}
