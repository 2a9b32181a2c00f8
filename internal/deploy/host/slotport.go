package host

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/naming"
)

// portFor claims the port for a slot's next process. A slot keeps its port, so that cached views
// stay usable while the control plane is down. It gets a new port only if the old one is in use,
// either by the process that is being replaced or by another program.
func (h *Host) portFor(s *slot, r record) (int, error) {
	h.mu.Lock()
	s.releaseReservationLocked()
	previous := s.rec.Port
	overlaps := slices.ContainsFunc(s.instances, func(in *instance) bool {
		return in.runs() && !in.deaf && in.rec.Port == previous
	})
	h.mu.Unlock()
	if previous != 0 && !overlaps {
		err := h.ports.reclaim(netip.AddrPortFrom(h.cfg.Advertise, uint16(previous)), r.ID)
		if err == nil {
			return previous, nil
		}
		h.log.Warn("cannot reuse the slot's port; choosing a new one",
			"slot", r.Assignment.Slot, "port", previous, "error", err)
	}
	port, err := h.ports.claim(r.ID)
	if err != nil {
		return 0, err
	}
	return port, h.savePort(s, r.Assignment, port)
}

// savePort records the slot's port, unless the slot now belongs to another revision.
func (h *Host) savePort(s *slot, a service.Assignment, port int) error {
	lock := h.stripe(a.Slot)
	lock.Lock()
	defer lock.Unlock()
	h.mu.Lock()
	if sameLife(a, s.rec.Assignment) {
		s.rec.Port = port
	}
	rec := s.rec
	h.mu.Unlock()
	return h.folder.write(slotFile(a.Slot), rec)
}

// reservePortLocked keeps other programs off the port of a crashed process until its successor
// starts.
func (h *Host) reservePortLocked(s *slot, crashed *instance) {
	if crashed.retiring || crashed.rec.Port != s.rec.Port || h.ctx.Err() != nil {
		return
	}
	s.releaseReservationLocked()
	s.releasePort, _ = reserve(crashed.addr) // portFor logs a port that is unavailable
}

func (s *slot) releaseReservationLocked() {
	if s.releasePort != nil {
		s.releasePort()
		s.releasePort = nil
	}
}

// reserve binds addr without listening: connections are refused, and no other socket can listen
// there until release is called.
func reserve(addr netip.AddrPort) (release func(), err error) {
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

// reclaim transfers a port from an earlier process of the same slot to instance.
func (p *ports) reclaim(addr netip.AddrPort, instance string) error {
	var unavailable error
	transfer := func(e *portEntry) bool {
		if own := e.Holder == p.holder && naming.SameSlot(e.Instance, instance); !own && !p.isFree(*e) {
			unavailable = errors.New("the port belongs to another slot")
			return false
		}
		var release func()
		if release, unavailable = reserve(addr); unavailable != nil {
			return false
		}
		release()
		*e = portEntry{Holder: p.holder, Instance: instance}
		return true
	}
	// The entry is locked briefly while it is released, or inspected by another host.
	for wait := time.Millisecond; ; wait *= 2 {
		err := p.edit(int(addr.Port()), transfer)
		if !errors.Is(err, unix.EWOULDBLOCK) || wait > time.Second {
			return errors.Join(err, unavailable)
		}
		time.Sleep(wait)
	}
}
