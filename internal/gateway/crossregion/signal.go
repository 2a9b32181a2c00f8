package crossregion

import (
	"context"
	"encoding/json"
	"net/http"
	"strconv"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/federation"
)

// SignalHost is the Host header, and any TLS server name, of a request for the region signal.
const SignalHost = "signal.fairlead.invalid"

const (
	signalPath = "/.well-known/fairlead/signal"
	signalWait = 25 * time.Second
)

// IsSignalRequest reports whether req is for [Regions.ServeSignal].
func IsSignalRequest(req *http.Request) bool { return req.Host == SignalHost }

// ServeSignal returns the region signal to a client whose views are stale. With ?after=SEQUENCE, it
// first waits for a signal with a different sequence.
func (r *Regions) ServeSignal(w http.ResponseWriter, req *http.Request) {
	if req.URL.Path != signalPath || req.Method != http.MethodGet {
		http.NotFound(w, req)
		return
	}
	state, changed := r.cfg.State.Get()
	if text := req.URL.Query().Get("after"); text != "" {
		after, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			http.Error(w, "after must be a sequence number", http.StatusBadRequest)
			return
		}
		wait, cancel := context.WithTimeout(r.draining, signalWait)
		defer cancel()
		for ; wait.Err() == nil && state.Signal.Sequence == after; state, changed = r.cfg.State.Get() {
			select {
			case <-changed:
			case <-wait.Done():
			case <-req.Context().Done():
				return
			}
		}
	}
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(signalWait))
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(publicSignal(state.Signal)) // fails only if the client is gone
}

// publicSignal returns the part of s that affects routing. Clients are not authenticated.
func publicSignal(s federation.Signal) federation.Signal {
	out := federation.Signal{Sequence: s.Sequence, Observed: s.Observed, Regions: map[string]federation.RegionSignal{}}
	for name, e := range s.Regions {
		out.Regions[name] = federation.RegionSignal{Off: e.Off, OffSequence: e.OffSequence, LimitPercent: e.LimitPercent}
	}
	return out
}
