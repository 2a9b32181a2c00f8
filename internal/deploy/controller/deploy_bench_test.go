package controller_test

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/sqlite"
	"github.com/fairlead-platform/fairlead/internal/testutil/gatewaytest"
	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/view"
)

// BenchmarkDeployOverSQLite measures the duration of a deploy, excluding MinReady. Commits are real;
// hosts and gateways respond immediately.
func BenchmarkDeployOverSQLite(b *testing.B) {
	const minReady = 10 * time.Millisecond
	s, err := sqlite.Open(sqlite.Options{Path: filepath.Join(b.TempDir(), "store.db")})
	if err != nil {
		b.Fatal(err)
	}
	defer s.Close()
	gateways := gatewaytest.NewSim("g1")
	defer gateways.Close()
	var c *controller.Controller
	created := make(chan struct{})
	port := gateways.Attach(gatewaytest.PublisherConfig{Admit: func(ctx context.Context, g routing.GatewayState) (view.Epoch, error) {
		<-created
		return c.AdmitGateway(ctx, g)
	}})
	defer port.Close()
	elector := leader.New(leader.Config{Store: s, ExclusiveStore: true})
	c = controller.NewForTest(elector, controller.Config{
		Store: s, Hosts: hosttest.NewSim(fleet.Host{Name: "a", Zone: "z"}), Gateways: port, MinReady: minReady,
	})
	close(created)
	ctx, cancel := context.WithCancel(b.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		elector.Run(ctx, c)
	}()
	defer func() { cancel(); <-done }()
	w, err := s.Watch(ctx, 0)
	if err != nil {
		b.Fatal(err)
	}
	defer w.Close()
	for {
		commit, err := w.Next(ctx)
		if err != nil {
			b.Fatal(err)
		}
		if len(commit.Changes) > 0 && commit.Changes[0].Kind == service.KindGateway.Name {
			break // the gateway has registered
		}
	}
	version, generation, commits := uint64(0), int32(0), 0
	for b.Loop() {
		generation++
		body, err := json.Marshal(service.Desired{Service: "hello", Generation: generation, Instances: 1, Template: workload.Template{Command: []string{fmt.Sprint(generation)}}})
		if err != nil {
			b.Fatal(err)
		}
		res, err := s.Apply(ctx, store.Transaction{ID: fmt.Sprint("d", generation), Writes: []store.Write{{Key: store.Key{Kind: service.KindDesired.Name, Name: "hello"}, Expect: version, Body: body}}})
		if err != nil {
			b.Fatal(err)
		}
		version = res.Sequence
		commits += awaitGeneration(b, w, generation)
	}
	b.ReportMetric(float64(b.Elapsed()-time.Duration(b.N)*minReady)/float64(b.N)/1e6, "overhead-ms/op")
	b.ReportMetric(float64(commits)/float64(b.N), "commits/op")
}

// awaitGeneration waits until the catalog reaches the generation and returns the number of commits.
func awaitGeneration(b *testing.B, w store.Watcher, generation int32) (commits int) {
	for {
		c, err := w.Next(b.Context())
		if err != nil {
			b.Fatal(err)
		}
		commits++
		for _, ch := range c.Changes {
			var cat service.Catalog
			if ch.Kind == service.KindCatalog.Name && json.Unmarshal(ch.Body, &cat) == nil && cat.ObservedGeneration >= generation {
				return commits
			}
		}
	}
}
