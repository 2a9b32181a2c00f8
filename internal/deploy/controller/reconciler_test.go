package controller_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/store"
)

// rejectingStore rejects writes to one record.
type rejectingStore struct {
	store.Store
	key store.Key
	on  atomic.Bool
}

func (s *rejectingStore) Apply(ctx context.Context, a store.Transaction) (store.Result, error) {
	if s.on.Load() && slices.ContainsFunc(a.Writes, func(w store.Write) bool { return w.Key == s.key }) {
		return store.Result{}, errors.New("this record cannot be written")
	}
	return s.Store.Apply(ctx, a)
}

// logBuffer is a buffer that is safe for concurrent use.
type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (s *logBuffer) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.Write(b)
}

func (s *logBuffer) has(text string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.Contains(s.b.String(), text)
}

func TestReconcile_ReportsFailingService(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		key := store.Key{Kind: service.KindRoutes.Name, Name: "bad"}
		s, log, metrics := &rejectingStore{key: key}, &logBuffer{}, prometheus.NewRegistry()
		r.start(options{
			wrap: func(under store.Store) store.Store { s.Store = under; return s },
			edit: func(c *controller.Config) { c.Logger, c.Metrics = slog.New(slog.NewTextHandler(log, nil)), metrics },
		})
		r.deploy("bad", "one")
		r.deploy("good", "one")
		r.awaitServing(10*time.Second, "bad", "bad-00001")
		r.awaitServing(10*time.Second, "good", "good-00001")
		failing := func() float64 {
			families, err := metrics.Gather()
			if err != nil {
				t.Fatal(err)
			}
			for _, f := range families {
				if f.GetName() == "fairlead_control_failing_services" {
					return f.GetMetric()[0].GetGauge().GetValue()
				}
			}
			return -1
		}
		time.Sleep(5 * time.Second)
		if n := failing(); n != 0 {
			t.Errorf("failing services = %v, want 0", n)
		}
		s.on.Store(true)
		doc, err := r.store.Get(r.t.Context(), key)
		if err != nil {
			t.Fatal(err)
		}
		r.put(key, doc.Version, service.Routes{Service: "bad"})
		r.deploy("good", "two")
		r.awaitServing(10*time.Second, "good", "good-00002")
		r.within(5*time.Second, "one service is counted as failing", func() bool { return failing() == 1 })
		if !log.has("cannot reconcile service") || !log.has("service=bad error=\"repair-routes: ") {
			t.Error("the log lacks the failing service or its error")
		}
		s.on.Store(false)
		r.within(time.Minute, "the service recovers", func() bool { return failing() == 0 && r.inconsistency("bad") == "" })
	})
}

func TestReconcile_ServicesGaugeCountsAllServices(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		metrics := prometheus.NewRegistry()
		r.start(options{edit: func(c *controller.Config) { c.Metrics = metrics }})
		services := func() float64 { return gauge(r.t, metrics, "fairlead_control_services") }
		r.deploy("hello", "one")
		r.deploy("other", "one")
		time.Sleep(10500 * time.Millisecond) // between two full passes
		r.deploy("hello", "two")
		synctest.Wait()
		if got := services(); got != 2 {
			r.t.Errorf("services after an incremental pass = %v, want 2", got)
		}
		r.delete("hello")
		r.delete("other")
		r.within(5*time.Minute, "the gauge is 0", func() bool { return services() == 0 })
	})
}
