package credential

import (
	"crypto/x509"
	"strconv"
	"sync"

	"github.com/fairlead-platform/fairlead/internal/platform/notify"
)

// CAVersion returns the version that the CA had when it issued leaf. The version starts at zero, and
// every step of a CA rotation increments it.
func CAVersion(leaf *x509.Certificate) uint64 {
	version, _ := strconv.ParseUint(leaf.Subject.SerialNumber, 10, 64) // empty at version zero
	return version
}

// ServerVersions remembers the highest CA version in the certificates of verified servers. If a
// [Store] embeds it, [ClientTLS] updates it and [Renewer] renews a credential with a lower version.
// The zero value is ready to use. It is safe for concurrent use.
type ServerVersions struct {
	mu      sync.Mutex
	highest uint64
	raised  notify.Broadcast
}

func (s *ServerVersions) serverVersions() *ServerVersions { return s }

// serverVersionsOf returns the ServerVersions that s embeds, or else an empty one.
func serverVersionsOf(s Source) *ServerVersions {
	if embedded, ok := s.(interface{ serverVersions() *ServerVersions }); ok {
		return embedded.serverVersions()
	}
	return &ServerVersions{}
}

func (s *ServerVersions) observe(version uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if version > s.highest {
		s.highest = version
		s.raised.Notify()
	}
}

// get returns the highest version, and a channel that is closed when it rises.
func (s *ServerVersions) get() (highest uint64, raised <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.highest, s.raised.Wait()
}

// forget discards version after a renewal, so that one the CA never reaches cannot cause a loop.
func (s *ServerVersions) forget(version uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.highest == version {
		s.highest = 0
	}
}
