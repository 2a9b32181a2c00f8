package controller_test

import (
	"errors"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func TestSuspend_KeepsLeaseUntilResumed(t *testing.T) {
	withCluster(t, 1, func(r *fixture) {
		a := r.start(options{standby: true})
		r.within(time.Second, "replica a is the leader", a.Leading)
		epoch := a.Epoch()
		b := r.start(options{standby: true})
		time.Sleep(5 * time.Second)
		if err := b.Suspend(time.Minute); !errors.Is(err, errcode.Unavailable) {
			t.Errorf("Suspend on a standby = %v, want Unavailable", err)
		}
		if err := a.Suspend(time.Minute); err != nil {
			t.Fatal(err)
		}
		r.within(time.Second, "the leader is suspended", func() bool { return !a.Leading() })
		for range 58 {
			time.Sleep(time.Second)
			if a.Leading() || b.Leading() || !a.Suspended() {
				t.Fatalf("Leading = %v and %v during the suspension, want false", a.Leading(), b.Leading())
			}
		}
		r.within(3*time.Second, "the leader resumes", a.Leading)
		if b.Leading() || a.Epoch().Number != epoch.Number+1 || a.Suspended() {
			t.Errorf("b.Leading = %v, epoch = %v; want false and the epoch after %v", b.Leading(), a.Epoch(), epoch)
		}
		if err := a.Suspend(time.Hour); err != nil {
			t.Fatal(err)
		}
		r.within(time.Second, "the leader is suspended", func() bool { return !a.Leading() })
		time.Sleep(5 * time.Second)
		a.Resume()
		r.within(2*time.Second, "the leader resumes", a.Leading)
	})
}
