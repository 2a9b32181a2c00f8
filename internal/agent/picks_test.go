package agent

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/fairlead-platform/fairlead/resolver"
)

func TestPickTable_ExpiresUnfinishedPicks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newInFlightRequests()
		early := p.add("web", "payments", resolver.Pick{})
		time.Sleep(pickTTL)
		late := p.add("web", "payments", resolver.Pick{})
		time.Sleep(time.Second)
		p.dropOlderThan(pickTTL)
		if _, ok := p.take("web", early); ok {
			t.Error("the pick is still open after its TTL")
		}
		if _, ok := p.take("job", late); ok {
			t.Error("another workload completed the pick")
		}
		if _, ok := p.take("web", late); !ok || p.len() != 0 {
			t.Errorf("the unexpired pick is missing, or others remain (%d open)", p.len())
		}
	})
}

func TestPickTable_OverflowSparesOtherWorkloads(t *testing.T) {
	p := newInFlightRequests()
	first := p.add("web", "payments", resolver.Pick{})
	for range maxInFlightRequests + 10 {
		p.add("job", "payments", resolver.Pick{})
	}
	if p.len() != maxInFlightRequests {
		t.Errorf("%d open picks, want maxInFlightRequests", p.len())
	}
	if _, ok := p.take("web", first); !ok {
		t.Error("another workload's pick was evicted")
	}
	if p.dropAll(); p.len() != 0 || len(p.byWorkload) != 0 {
		t.Errorf("%d picks of %d workloads remain, want none", p.len(), len(p.byWorkload))
	}
}
