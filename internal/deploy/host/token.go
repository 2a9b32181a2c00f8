package host

import "github.com/fairlead-platform/fairlead/internal/deploy/service"

// token returns the instance's proof of assignment. It is safe for concurrent use.
func (in *instance) token() string {
	if token := in.renewedToken.Load(); token != nil {
		return *token
	}
	return in.rec.Assignment.Token
}

// renewTokenLocked gives a running instance the token of its slot's latest assignment. The token
// changes when the host's address or the authority does.
func (h *Host) renewTokenLocked(in *instance, a service.Assignment) {
	if a.Token != in.token() && sameLife(a, in.rec.Assignment) {
		in.renewedToken.Store(&a.Token)
		h.touchLocked(in)
	}
}
