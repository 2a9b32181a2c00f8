package shim

import (
	"net/netip"

	"github.com/fairlead-platform/fairlead/internal/host/instancenet"
)

// This file keeps an instance reachable when its host gets a new address. The shim relays the connections, so that they
// outlast a restart of the host, as direct ones do.

// Exposure is an address of the machine whose TCP connections go to the same port at TargetIP.
type Exposure struct {
	IP, TargetIP []byte
	Port         int
}

func (e Exposure) at(ip []byte) netip.AddrPort {
	addr, _ := netip.AddrFromSlice(ip) // the host wrote it
	return netip.AddrPortFrom(addr, uint16(e.Port))
}

// expose handles [OpExpose].
func (s *shim) expose(e Exposure) *Failure {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.exposed[string(e.IP)] != nil {
		return nil
	}
	listener, err := instancenet.Expose(s.spec.Workload, e.at(e.IP), e.at(e.TargetIP))
	if err != nil {
		return asFailure(err)
	}
	s.exposed[string(e.IP)] = listener
	return nil
}
