// Package ports allocates TCP ports to instances, using a registry shared by all hosts on a machine.
package ports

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
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/model/naming"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
	"github.com/fairlead-platform/fairlead/internal/platform/fsutil"
)

// portEntry says who has a port. The file of a port is never removed, and is
// written only under its own lock, so that two installations cannot both take it.
type portEntry struct {
	Holder   string `json:"holder"`   // folder of the host
	Instance string `json:"instance"` // that has it, or had it last
	// Until is when a port that was given up may be given away again; zero
	// means that it is held.
	Until time.Time `json:"until"`
}

// Registry is the machine's registry: one file per port in one folder that all
// installations and users share, sticky like /tmp itself. Each user writes only
// entries of its own and passes over those of others.
type Registry struct {
	Dir         string
	Holder      string
	First, Last int
	Now         func() time.Time
	ReuseDelay  time.Duration
}

// Init creates the registry directory if it does not exist.
func (p *Registry) Init() error {
	err := os.Mkdir(p.Dir, 0o700)
	switch {
	case err == nil:
		// Mkdir obeys the umask, Chmod does not.
		if err := os.Chmod(p.Dir, 0o777|os.ModeSticky); err != nil {
			return fmt.Errorf("cannot open the machine's port registry: %w", err)
		}
	case !errors.Is(err, os.ErrExist):
		return fmt.Errorf("cannot make the machine's port registry: %w", err)
	}
	if st, err := os.Lstat(p.Dir); err != nil || !st.IsDir() {
		return errcode.New(errcode.Invalid, "", "cannot use %s as the machine's port registry: it is not a folder", p.Dir)
	}
	return nil
}

// Claim takes a free port for an instance: one that no installation has, that
// has rested, and that nothing is bound to.
func (p *Registry) Claim(instance string) (int, error) {
	n := p.Last - p.First + 1
	start := rand.IntN(n)
	for i := range n {
		port := p.First + (start+i)%n
		if taken, err := p.tryClaim(port, instance); err != nil || taken {
			return port, err
		}
	}
	return 0, errcode.New(errcode.Exhausted, "", "cannot give instance %s a port: all of %d to %d are held or rest", instance, p.First, p.Last)
}

func (p *Registry) tryClaim(port int, instance string) (bool, error) {
	claimed := false
	err := p.edit(port, func(e *portEntry) bool {
		if !p.isFree(*e) || !canBind(port) {
			return false
		}
		*e, claimed = portEntry{Holder: p.Holder, Instance: instance}, true
		return true
	})
	if errors.Is(err, os.ErrPermission) || errors.Is(err, fsutil.ErrLocked) || errors.Is(err, unix.ELOOP) {
		return false, nil // another user's, or being looked at by another host
	}
	return claimed, err
}

func (p *Registry) isFree(e portEntry) bool {
	switch {
	case e.Holder == "":
		return true
	case !e.Until.IsZero():
		return !p.Now().Before(e.Until)
	default:
		_, err := os.Stat(e.Holder)
		return errors.Is(err, os.ErrNotExist) // its host's folder was deleted
	}
}

// canBind says that nothing on the machine listens on the port, at any address.
func canBind(port int) bool {
	l, err := net.Listen("tcp", ":"+strconv.Itoa(port))
	if err != nil {
		return false
	}
	return l.Close() == nil
}

// Release begins the port's rest, reckoned from ended. It changes nothing when
// the instance no longer has the port.
func (p *Registry) Release(port int, instance string, ended time.Time) error {
	err := p.edit(port, func(e *portEntry) bool {
		if e.Holder != p.Holder || e.Instance != instance || !e.Until.IsZero() {
			return false
		}
		e.Until = ended.Add(p.ReuseDelay)
		return true
	})
	if err != nil {
		return fmt.Errorf("cannot give up port %d: %w", port, err)
	}
	return nil
}

// KeepOnly gives up what this host's folder has in the registry for instances
// that it does not know: they were being started when it died.
func (p *Registry) KeepOnly(known map[string]bool) error {
	entries, err := os.ReadDir(p.Dir)
	if err != nil {
		return fmt.Errorf("cannot read the machine's port registry: %w", err)
	}
	for _, d := range entries {
		port, err := strconv.Atoi(d.Name())
		if err != nil {
			continue
		}
		b, err := os.ReadFile(filepath.Join(p.Dir, d.Name()))
		var e portEntry
		if err != nil || json.Unmarshal(b, &e) != nil || e.Holder != p.Holder || known[e.Instance] {
			continue
		}
		if err := p.Release(port, e.Instance, p.Now()); err != nil {
			return err
		}
	}
	return nil
}

// edit changes a port's entry under its lock; change says whether to write.
func (p *Registry) edit(port int, change func(*portEntry) bool) error {
	name := filepath.Join(p.Dir, strconv.Itoa(port))
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE|unix.O_NOFOLLOW, 0o644)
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
	_ = json.Unmarshal(b, &e) // an entry torn by a crash is as good as none: the bind check stands
	if !change(&e) {
		return nil
	}
	if b, err = json.Marshal(e); err != nil {
		return err
	}
	// In this order an entry is not lost to a full disk: it is overwritten in place.
	if _, err := f.WriteAt(b, 0); err != nil {
		return err
	}
	return f.Truncate(int64(len(b)))
}

// Reserve binds addr without listening: connections are refused, and no other socket can listen
// there until release is called.
func Reserve(addr netip.AddrPort) (release func(), err error) {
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

// Reclaim transfers a port from an earlier process of the same slot to instance.
func (p *Registry) Reclaim(addr netip.AddrPort, instance string) error {
	var unavailable error
	transfer := func(e *portEntry) bool {
		if own := e.Holder == p.Holder && naming.SameSlot(e.Instance, instance); !own && !p.isFree(*e) {
			unavailable = errors.New("the port belongs to another slot")
			return false
		}
		var release func()
		if release, unavailable = Reserve(addr); unavailable != nil {
			return false
		}
		release()
		*e = portEntry{Holder: p.Holder, Instance: instance}
		return true
	}
	// The entry is locked briefly while it is released, or inspected by another host.
	for wait := time.Millisecond; ; wait *= 2 {
		err := p.edit(int(addr.Port()), transfer)
		if !errors.Is(err, fsutil.ErrLocked) || wait > time.Second {
			return errors.Join(err, unavailable)
		}
		time.Sleep(wait)
	}
}
