package controller_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/controller"
	"github.com/fairlead-platform/fairlead/internal/platform/leader"
	"github.com/fairlead-platform/fairlead/internal/platform/store"
)

func TestWhatRunsBesideTheWorkersWritesOnlyWhileItsControlLeads(t *testing.T) {
	inRegion(t, 1, func(r *rig) {
		leads := make(chan *leader.Term, 2)
		peer := func(_ context.Context, l *leader.Term, _ controller.State) { leads <- l }
		first := r.start(options{standby: true, peer: peer})
		l := <-leads
		synctest.Wait()
		write := func(body string) error {
			return l.Commit(t.Context(), []store.Write{{Key: store.Key{Kind: "transition", Name: "x"}, Unconditional: true, Body: []byte(body)}})
		}
		if err := write("1"); err != nil || l.Epoch() != first.Epoch() || l.Epoch().IsZero() {
			t.Fatalf("a leader cannot write: %v", err)
		}
		first.stop()
		r.start(options{standby: true, peer: peer})
		second := <-leads
		if err := write("2"); err == nil {
			t.Error("who does not lead any more has written")
		}
		d, err := r.store.Get(t.Context(), store.Key{Kind: "transition", Name: "x"})
		if err != nil || string(d.Body) != "1" || second.Epoch().Number <= l.Epoch().Number {
			t.Errorf("the record is %s, %v", d.Body, err)
		}
		time.Sleep(time.Second)
	})
}
