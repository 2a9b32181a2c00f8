package crossregion

import (
	"context"
	"crypto/ecdsa"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
)

// SignalHost is the Host header, and any TLS server name, of a request for the region signal.
const SignalHost = "signal.fairlead.invalid"

const (
	signalPath = "/.well-known/fairlead/signal"
	signalWait = 25 * time.Second
	// InstancesInterval is how often the replaced and unready instances are determined while a client waits.
	InstancesInterval = 500 * time.Millisecond
	// instanceUpdatesPerSecond limits the waits that a change of instances ends. In a large region some instance is
	// always changing, and signing a report for every client each time would compete with requests.
	instanceUpdatesPerSecond = 500
)

// IsSignalRequest reports whether req is for [Regions.ServeSignal].
func IsSignalRequest(req *http.Request) bool { return req.Host == SignalHost }

// ServeSignal returns a [federation.GatewayReport] to a client whose views are stale. With ?after=SEQUENCE, it first
// waits for a signal with a different sequence or, with &instances=DIGEST too, for another result of instances.
// That returns a report without a signal, and its [federation.GatewayReport.InstancesDigest].
func (r *Regions) ServeSignal(w http.ResponseWriter, req *http.Request, instances func() (federation.GatewayReport, string)) {
	if req.URL.Path != signalPath || req.Method != http.MethodGet {
		http.NotFound(w, req)
		return
	}
	state, changed := r.cfg.State.Get()
	report, digest := instances()
	known := req.URL.Query().Get("instances")
	hasNews := func() bool { return known != "" && known != digest && r.instanceUpdates.Allow() }
	if text := req.URL.Query().Get("after"); text != "" {
		after, err := strconv.ParseUint(text, 10, 64)
		if err != nil {
			http.Error(w, "after must be a sequence number", http.StatusBadRequest)
			return
		}
		wait, cancel := context.WithTimeout(r.draining, signalWait)
		defer cancel()
		for ; wait.Err() == nil && state.Signal.Sequence == after && !hasNews(); state, changed = r.cfg.State.Get() {
			select {
			case <-changed:
			case <-time.After(InstancesInterval):
				report, digest = instances()
			case <-wait.Done():
			case <-req.Context().Done():
				return
			}
		}
	}
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(signalWait))
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	report.Signal = publicSignal(state.Signal)
	body, _ := json.Marshal(report) // cannot fail
	if nonce := req.URL.Query().Get("nonce"); nonce != "" && r.cfg.Credential != nil {
		if err := SignReport(w.Header(), r.cfg.Credential, nonce, body); err != nil {
			http.Error(w, "the gateway cannot sign its report", http.StatusServiceUnavailable)
			return
		}
	}
	_, _ = w.Write(body) // fails only if the client is gone
}

// SignReport sets [federation.SignatureHeader]. A signature works on every listener, including those without TLS.
func SignReport(h http.Header, gateway credential.Source, nonce string, body []byte) error {
	own, err := gateway.Current()
	if err != nil {
		return err
	}
	signature, err := ecdsa.SignASN1(rand.Reader, own.Key.Private, federation.ReportHash(nonce, body))
	h.Add(federation.SignatureHeader, base64.StdEncoding.EncodeToString(signature))
	h.Add(federation.SignatureHeader, base64.StdEncoding.EncodeToString(slices.Concat(own.TLS.Certificate...)))
	return err
}

// publicSignal returns the part of s that affects routing. Clients are not authenticated.
func publicSignal(s federation.Signal) federation.Signal {
	out := federation.Signal{Sequence: s.Sequence, Observed: s.Observed, Regions: map[string]federation.RegionSignal{}}
	for name, e := range s.Regions {
		out.Regions[name] = federation.RegionSignal{Off: e.Off, OffSequence: e.OffSequence, LimitPercent: e.LimitPercent}
	}
	return out
}
