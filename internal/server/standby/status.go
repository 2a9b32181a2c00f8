package standby

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/workload/service"
	"github.com/fairlead-platform/fairlead/internal/model/routing"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
	"github.com/fairlead-platform/fairlead/internal/platform/store/records"
)

// maxLeaseAge is how long the leader may go without renewing its lease before a standby presumes it
// down. The leader renews the lease, and standbys read it, every second.
const maxLeaseAge = 3 * time.Second

// DescribeLeader returns a message for users that names the leader known to this standby.
func DescribeLeader(l leader.Info) string {
	switch {
	case l.Holder == "":
		return "this replica is a standby, and no leader is known"
	case l.LeaseAge >= maxLeaseAge:
		return fmt.Sprintf("this replica is a standby; the last leader, %s at %s, has not renewed its lease for %s", l.Holder, l.Address, l.LeaseAge.Round(time.Second))
	}
	return fmt.Sprintf("this replica is a standby; the leader is %s at %s", l.Holder, l.Address)
}

// Ready returns nil if this replica is the leader, knows of a live leader, or is running a drill.
func Ready(election *leader.Elector) error {
	other := election.Leader()
	switch {
	case election.Leading(), election.Suspended(), other.Holder != "" && other.LeaseAge < maxLeaseAge:
		return nil
	case other.Holder != "":
		return fmt.Errorf("this replica is a standby, and leader %s has not renewed its lease for %s", other.Holder, other.LeaseAge.Round(time.Second))
	}
	return errors.New("this replica is a standby, and no leader is known")
}

// GatewayLister lists the cluster's gateways: from memory on the leader, and from the store on a standby.
type GatewayLister struct {
	Leading    func() bool
	LiveStates func() []routing.GatewayState
	Store      store.Store
	Log        *slog.Logger
}

// States returns each gateway's live state if this replica is the leader. Otherwise it reads the
// gateways from the store and reports them as disconnected.
func (g GatewayLister) States() []routing.GatewayState {
	if g.Leading() {
		return g.LiveStates()
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	stored, err := records.List(ctx, g.Store, service.KindGateway, "")
	if err != nil {
		g.Log.Warn("cannot list the gateways", "error", err)
	}
	out := make([]routing.GatewayState, 0, len(stored))
	for _, known := range stored {
		out = append(out, routing.GatewayState{Name: known.Name, HostAddress: known.HostAddress, PublicAddress: known.Public, Serving: known.Serving, Persisted: known.Persisted})
	}
	return out
}
