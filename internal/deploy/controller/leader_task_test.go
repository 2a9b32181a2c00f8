package controller_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/store"
)

func TestLeaderTask_WritesAreFenced(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		leads := make(chan *leader.Term, 2)
		peer := func(_ context.Context, l *leader.Term, _ controller.State) { leads <- l }
		first := r.start(options{standby: true, peer: peer})
		l := <-leads
		synctest.Wait()
		write := func(body string) error {
			return l.Commit(t.Context(), []store.Write{{Key: store.Key{Kind: "transition", Name: "x"}, Unconditional: true, Body: []byte(body)}})
		}
		if err := write("1"); err != nil || l.Epoch() != first.Epoch() || l.Epoch().IsZero() {
			t.Fatalf("the leader's commit failed: %v", err)
		}
		first.stop()
		r.start(options{standby: true, peer: peer})
		second := <-leads
		if err := write("2"); err == nil {
			t.Error("a deposed leader's commit succeeded")
		}
		d, err := r.store.Get(t.Context(), store.Key{Kind: "transition", Name: "x"})
		if err != nil || string(d.Body) != "1" || second.Epoch().Number <= l.Epoch().Number {
			t.Errorf("record = %s, %v; want 1, and a higher epoch", d.Body, err)
		}
		time.Sleep(time.Second)
	})
}
