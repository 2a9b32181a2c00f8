package host

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// This file allocates TCP ports to instances, using a registry shared by all hosts on a machine.

// portEntry records the owner of a port. Its file is written only while locked and is never deleted,
// so two hosts cannot claim the same port.
type portEntry struct {
	Holder   string `json:"holder"`   // the host's state directory
	Instance string `json:"instance"` // the current or last instance on the port
	// Until is when a released port can be reused. It is zero while the port is in use.
	Until time.Time `json:"until"`
}

const (
	rootDir   = "/run/fairlead-ports" // private, so that services cannot take or lock its entries
	sharedDir = "/tmp/fairlead-ports"
)

// DefaultPortDir returns the registry of the machine's root hosts, or else the one that other users share.
// Root in a user namespace, which cannot write to /run, counts as another user.
func DefaultPortDir() string {
	if os.Geteuid() == 0 && !errors.Is(unix.Access(filepath.Dir(rootDir), unix.W_OK), unix.EACCES) {
		return rootDir
	}
	return sharedDir
}

// PortRegistry allocates ports using one file per port, in a directory that hosts share. Ports whose files
// belong to another user are skipped.
type PortRegistry struct {
	Dir         string
	Owner       string // this host's state directory
	First, Last int    // inclusive port range
	Now         func() time.Time
	ReuseDelay  time.Duration

	claimed sync.Map // the ports that this Registry has claimed, which ReleaseUnknown must not release
}

// Init creates the registry directory if it does not exist.
func (r *PortRegistry) Init() error {
	err := os.Mkdir(r.Dir, 0o700)
	switch {
	case err == nil && r.Dir == sharedDir:
		// Unlike Mkdir, Chmod ignores the umask.
		if err := os.Chmod(r.Dir, 0o777|os.ModeSticky); err != nil {
			return fmt.Errorf("cannot set the permissions of the port registry: %w", err)
		}
	case err != nil && !errors.Is(err, os.ErrExist):
		return fmt.Errorf("cannot create the port registry: %w", err)
	}
	if st, err := os.Lstat(r.Dir); err != nil || !st.IsDir() {
		return errcode.New(errcode.Invalid, "", "cannot use %s as the port registry: not a directory", r.Dir)
	}
	return nil
}

// Claim allocates a port that is unclaimed, past its reuse delay and not bound by any process.
func (r *PortRegistry) Claim(instance string) (int, error) {
	n := r.Last - r.First + 1
	start := rand.IntN(n)
	for i := range n {
		port := r.First + (start+i)%n
		if claimed, err := r.tryClaim(port, instance); err != nil || claimed {
			return port, err
		}
	}
	return 0, r.exhaustedError(instance)
}

// exhaustedError explains why no port is available, and when one will be.
func (r *PortRegistry) exhaustedError(instance string) error {
	var waits []time.Duration
	now := r.Now()
	for port := r.First; port <= r.Last; port++ {
		if e, err := r.readEntry(port); err == nil && e.Until.After(now) {
			waits = append(waits, e.Until.Sub(now))
		}
	}
	usage := fmt.Sprintf("%d in use", r.Last-r.First+1-len(waits))
	if len(waits) > 0 {
		usage += fmt.Sprintf(", %d held for %s after their last use (the next is free at %s)",
			len(waits), r.ReuseDelay, now.Add(slices.Min(waits)).UTC().Format("15:04:05 MST"))
	}
	return errcode.New(errcode.Exhausted, "", "cannot allocate a port in %d-%d for instance %s: %s; "+
		"widen the host's --port-range", r.First, r.Last, instance, usage)
}

func (r *PortRegistry) tryClaim(port int, instanceID string) (bool, error) {
	claimed := false
	err := r.updateEntry(port, func(e *portEntry) bool {
		if latest := r.Now().Add(r.ReuseDelay); e.Until.After(latest) { // the clock was set back
			e.Until = latest
			return true
		}
		if !r.isFree(*e) || !canBind(port) {
			return false
		}
		r.claimed.Store(port, true)
		*e, claimed = portEntry{Holder: r.Owner, Instance: instanceID}, true
		return true
	})
	if errors.Is(err, os.ErrPermission) || errors.Is(err, fsutil.ErrLocked) {
		return false, nil // owned by another user, or locked by another host
	}
	return claimed, err
}

// isFree reports whether a port has no holder, is past its reuse delay, or has a deleted holder.
func (r *PortRegistry) isFree(e portEntry) bool {
	switch {
	case e.Holder == "":
		return true
	case !e.Until.IsZero():
		return !r.Now().Before(e.Until)
	default:
		_, err := os.Stat(e.Holder)
		return errors.Is(err, os.ErrNotExist) // the owner's state directory was deleted
	}
}

// canBind reports whether the port is free on all local addresses.
func canBind(port int) bool {
	l, err := net.Listen("tcp", ":"+strconv.Itoa(port))
	return err == nil && l.Close() == nil
}

// Release makes the port available ReuseDelay after the exit time. It does nothing if the instance no
// longer owns the port.
func (r *PortRegistry) Release(port int, instance string, exitTime time.Time) error {
	err := r.updateEntry(port, func(e *portEntry) bool {
		if e.Holder != r.Owner || e.Instance != instance || !e.Until.IsZero() {
			return false
		}
		e.Until = exitTime.Add(r.ReuseDelay)
		return true
	})
	if err != nil {
		return fmt.Errorf("cannot release port %d: %w", port, err)
	}
	return nil
}

// ReleaseUnknown releases this host's ports whose instances are not in knownIDs. Such claims remain
// if the host crashes while starting an instance. It may run while r claims ports for new instances.
func (r *PortRegistry) ReleaseUnknown(knownIDs map[string]bool) error {
	entries, err := os.ReadDir(r.Dir)
	if err != nil {
		return fmt.Errorf("cannot read the machine's port registry: %w", err)
	}
	var errs []error
	for _, d := range entries {
		port, err := strconv.Atoi(d.Name())
		if err != nil {
			continue
		}
		e, err := r.readEntry(port)
		if _, inUse := r.claimed.Load(port); err != nil || inUse || e.Holder != r.Owner || knownIDs[e.Instance] || !e.Until.IsZero() {
			continue
		}
		errs = append(errs, r.Release(port, e.Instance, r.Now()))
	}
	return errors.Join(errs...)
}

// openEntry opens or creates a port's file. It returns [os.ErrPermission] for anything that another
// user may have put in its place, such as a link or a pipe.
func (r *PortRegistry) openEntry(port int) (*os.File, error) {
	name := filepath.Join(r.Dir, strconv.Itoa(port))
	var stat unix.Stat_t
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0o600)
	if err == nil {
		if unix.Fstat(int(f.Fd()), &stat) == nil && isOwnFile(&stat) {
			return f, nil
		}
		f.Close()
	} else if unix.Lstat(name, &stat) != nil || isOwnFile(&stat) {
		return nil, err
	}
	return nil, &os.PathError{Op: "open", Path: name, Err: os.ErrPermission}
}

func isOwnFile(stat *unix.Stat_t) bool {
	return stat.Mode&unix.S_IFMT == unix.S_IFREG && stat.Nlink == 1 && int(stat.Uid) == os.Geteuid()
}

// readEntry reads a port's entry without locking it.
func (r *PortRegistry) readEntry(port int) (e portEntry, err error) {
	f, err := r.openEntry(port)
	if err != nil {
		return e, err
	}
	defer f.Close()
	err = json.NewDecoder(f).Decode(&e)
	return e, err
}

// updateEntry locks a port's entry, calls modify, and writes the entry if modify returns true.
func (r *PortRegistry) updateEntry(port int, modify func(*portEntry) bool) error {
	f, err := r.openEntry(port)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := fsutil.TryLock(f); err != nil {
		return err
	}
	b, err := io.ReadAll(f)
	if err != nil {
		return err
	}
	var e portEntry
	_ = json.Unmarshal(b, &e) // treat a corrupt entry as free; the bind check still applies
	if !modify(&e) {
		return nil
	}
	if b, err = json.Marshal(e); err != nil {
		return err
	}
	// Overwrite before truncating, so that a full disk cannot lose the entry.
	if _, err := f.WriteAt(b, 0); err != nil {
		return err
	}
	return f.Truncate(int64(len(b)))
}

// ReservePort binds addr without listening: connections are refused, and no other socket can listen
// there until release is called.
func ReservePort(addr netip.AddrPort) (release func(), err error) {
	port := int(addr.Port())
	family, sa := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Port: port})
	if addr.Addr().Is4() {
		family, sa = unix.AF_INET, &unix.SockaddrInet4{Port: port}
	}
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	reuse := func(on int) error { return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, on) }
	release = func() {
		_ = reuse(1) // a concurrent fork keeps the socket open until its exec
		_ = unix.Close(fd)
	}
	// SO_REUSEADDR allows the bind despite connections in TIME_WAIT. Clearing it excludes others.
	if err := errors.Join(reuse(1), unix.Bind(fd, sa), reuse(0)); err != nil {
		release()
		return nil, err
	}
	return release, nil
}

// Reclaim gives a restarted instance the port of the process that it replaces. That process must
// have been in the same slot as the instance, or as one of the predecessors, which are instance IDs too.
func (r *PortRegistry) Reclaim(addr netip.AddrPort, instance string, predecessors ...string) error {
	var unavailable error
	transfer := func(e *portEntry) bool {
		held := func(id string) bool { return naming.SameSlot(e.Instance, id) }
		if own := e.Holder == r.Owner && (held(instance) || slices.ContainsFunc(predecessors, held)); !own && !r.isFree(*e) {
			unavailable = errors.New("the port belongs to another slot")
			return false
		}
		var release func()
		if release, unavailable = ReservePort(addr); unavailable != nil {
			return false
		}
		release()
		r.claimed.Store(int(addr.Port()), true)
		*e = portEntry{Holder: r.Owner, Instance: instance}
		return true
	}
	// The entry is locked briefly while it is released, or inspected by another host.
	for wait := time.Millisecond; ; wait *= 2 {
		err := r.updateEntry(int(addr.Port()), transfer)
		if !errors.Is(err, fsutil.ErrLocked) || wait > time.Second {
			return errors.Join(err, unavailable)
		}
		time.Sleep(wait)
	}
}
