package routestream

import (
	"bytes"
	"encoding/json"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/federation"
)

// federationSender keeps one gateway's multi-region state up to date.
type federationSender struct {
	gs      *gatewayStream
	state   *federation.State // as last examined
	encoded []byte            // as last sent
}

// send sends the state if the gateway's part of it has changed. It returns a channel that is closed at
// the next change, or nil if the state is not loaded yet.
func (f *federationSender) send() (changed <-chan struct{}, err error) {
	cfg := &f.gs.s.cfg
	if cfg.Federation == nil || !cfg.FederationLoaded() {
		return nil, nil
	}
	state, changed := cfg.Federation.Get()
	if state == f.state || f.gs.ctx.Err() != nil { // a former leader may have discarded its state
		return changed, nil
	}
	f.state = state
	encoded, err := json.Marshal(state.ForGateways())
	if err != nil || bytes.Equal(encoded, f.encoded) {
		return changed, err
	}
	f.encoded = encoded
	return changed, f.gs.stream.Send(&pb.WatchRoutesResponse{Message: &pb.WatchRoutesResponse_Federation{Federation: encoded}})
}
