package standby

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

// heardFor is how old the last renewal of a living leader can be: it renews
// each second, and is looked at each second.
const heardFor = 3 * time.Second

// Describe explains, for users, which replica a standby considers the leader.
func Describe(l leader.Info) string {
	switch {
	case l.Holder == "":
		return "this control stands by, and knows of none that leads"
	case l.LeaseAge >= heardFor:
		return fmt.Sprintf("this control stands by: %s at %s led, and has not renewed its lease for %s", l.Holder, l.Address, l.LeaseAge.Round(time.Second))
	}
	return fmt.Sprintf("this control stands by: %s leads, at %s", l.Holder, l.Address)
}

// Ready returns nil if this replica leads, is suspended by a drill, or sees a live leader.
func Ready(election *leader.Elector) error {
	other := election.Leader()
	switch {
	case election.Leading(), election.Suspended(), other.Holder != "" && other.LeaseAge < heardFor:
		return nil
	case other.Holder != "":
		return fmt.Errorf("this control does not lead, and %s has not renewed its lease for %s", other.Holder, other.LeaseAge.Round(time.Second))
	}
	return errors.New("this control does not lead, and knows of none that does")
}

// Gateways lists gateways on any replica.
type Gateways struct {
	Leading func() bool
	Live    func() []routing.GatewayState
	Store   store.Store
	Log     *slog.Logger
}

// States returns the live states on the leader. A standby lists the stored gateways as disconnected.
func (g Gateways) States() []routing.GatewayState {
	if g.Leading() {
		return g.Live()
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	docs, _, err := g.Store.List(ctx, store.Query{Kind: service.KindGateway})
	if err != nil {
		g.Log.Warn("cannot list the gateways", "error", err)
	}
	out := make([]routing.GatewayState, 0, len(docs))
	for _, d := range docs {
		var known service.Gateway
		if json.Unmarshal(d.Body, &known) == nil { // one that cannot be read is the leader's to tell of
			out = append(out, routing.GatewayState{Name: known.Name, Poll: known.Poll, Public: known.Public, Serves: known.Serves, Keeps: known.Keeps})
		}
	}
	return out
}
