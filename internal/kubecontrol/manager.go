// Package kubecontrol lets a Kubernetes cluster configure Fairlead. For each source with a controller, the leader
// follows the cluster's Gateway API objects and Fairlead's custom resources, applies them through the API, and writes
// their status. See docs/adr/0130.
package kubecontrol

import (
	"context"
	"log/slog"
	"net/http"
	"time"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/table"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/kubeowner"
)

// Inventory tells what clusters have created. The API's listings would compute the status of everything.
type Inventory interface {
	// ClusterRoutes returns the routes of a kind whose names have a prefix, and that a cluster owns.
	ClusterRoutes(s *table.Snapshot, k *apikind.Kind, prefix string) []*pb.Resource
	// ServiceSettings returns a service's settings without their status, or an errcode.NotFound error.
	ServiceSettings(ctx context.Context, name string) (*pb.Resource, error)
	// ServiceOwner returns the object that has created a service, or the zero value.
	ServiceOwner(ctx context.Context, name string) (kubeowner.Object, error)
	// ClusterMembers returns the owners of everything else that a cluster has created, by KIND/NAME.
	ClusterMembers(ctx context.Context, source string) (map[string]kubeowner.Object, error)
}

// Manager runs a controller for each source that has one. It is a [leader.Component].
type Manager struct {
	Sources orchestrator.Records
	// API serves the callers that their requests' contexts identify.
	API         http.Handler
	Inventory   Inventory
	TrustDomain string
	Log         *slog.Logger
}

// running is the controller of one source.
type running struct {
	spec *pb.KubernetesSource
	stop func()
}

// Lead implements [leader.Component].
func (m *Manager) Lead(term *leader.Term) {
	term.Go(func(ctx context.Context) {
		controllers := map[string]running{}
		for s := range m.Sources.Store.Changes(ctx, orchestrator.Kind) {
			m.update(ctx, controllers, m.specs(s))
		}
		m.update(ctx, controllers, nil)
	})
}

// specs returns the sources that have a controller, with their credentials.
func (m *Manager) specs(s *table.Snapshot) map[string]*pb.KubernetesSource {
	specs := map[string]*pb.KubernetesSource{}
	for row := range table.All(s, orchestrator.Kind, "") {
		if row.Value.Spec.GetKubernetes().GetController() == nil {
			continue
		}
		spec, err := row.Value.Open(m.Sources.Keyring, row.Name)
		if err != nil {
			m.Log.Error("cannot start the controller of a cluster", "source", row.Name, "error", err)
			continue
		}
		specs[row.Name] = spec.GetKubernetes()
	}
	return specs
}

func (m *Manager) update(ctx context.Context, controllers map[string]running, specs map[string]*pb.KubernetesSource) {
	for name, c := range controllers {
		if !proto.Equal(c.spec, specs[name]) {
			c.stop()
			delete(controllers, name)
		}
	}
	for name, spec := range specs {
		if _, started := controllers[name]; !started {
			controllers[name] = running{spec, m.start(ctx, name, spec)}
		}
	}
}

func (m *Manager) start(ctx context.Context, source string, spec *pb.KubernetesSource) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for backoff := (retry.Backoff{Initial: time.Second, Max: time.Minute}); ; {
			c, err := newController(m, source, spec)
			if err == nil {
				c.run(ctx)
				return
			}
			m.Log.Warn("cannot start the controller of a cluster", "source", source, "error", err)
			if !backoff.Sleep(ctx) {
				return
			}
		}
	}()
	return func() {
		cancel()
		<-done
	}
}
