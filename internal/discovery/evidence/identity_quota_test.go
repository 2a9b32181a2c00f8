package evidence

import (
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
	"github.com/fairlead-platform/fairlead/internal/schema/outcome/outcometest"
)

// streamGroup is a set of streams that share one identity.
type streamGroup struct {
	in        *testCollector
	reporters []*outcome.Stream
	second    uint64
}

func newStreamGroup(n int) *streamGroup {
	c := &streamGroup{in: newIngest(2)}
	for range n {
		c.reporters = append(c.reporters, outcometest.NewStream("caller/shop"))
	}
	return c
}

// report submits one tick of observations from each stream and returns the emitted outcomes of instance 1.
func (c *streamGroup) report(seen func(stream int) []outcometest.Counts) (out outcome.Outcomes) {
	c.second++
	for i, r := range c.reporters {
		c.in.relay.Add(r, outcometest.Batch{Sequence: c.second, Instances: seen(i)})
	}
	e, _ := c.in.EndTick().row(1)
	for _, o := range e.Outcomes {
		outcome.Accumulate(&out, &o)
	}
	return out
}

func TestIdentityQuota_SharedByAllStreams(t *testing.T) {
	for _, streams := range []int{1, 2, 40, 1000} {
		t.Run(fmt.Sprintf("streams=%d", streams), func(t *testing.T) {
			c := newStreamGroup(streams)
			all := outcome.Outcomes{}
			for second := range 20 {
				o := c.report(func(int) []outcometest.Counts {
					return []outcometest.Counts{{Instance: 1, OK: 30, Failed: 10}, {Instance: 2, OK: 40}}
				})
				if second >= 10 { // the quota has converged
					outcome.Accumulate(&all, &o)
				}
			}
			if n := all.OK + all.Failed; n < 9*outcome.MaxResultsPerClient || n > 10*outcome.MaxResultsPerClient || 5*all.Failed < n || 7*all.Failed > 2*n {
				t.Errorf("%d results with %d failures in 10s, want about %d with a quarter failed", n, all.Failed, 10*outcome.MaxResultsPerClient)
			}
			if all.Reporters.Count() != 1 || all.Failing.Count() != 1 {
				t.Errorf("%d reporters, %d failing, want 1, 1", all.Reporters.Count(), all.Failing.Count())
			}
		})
	}
}

func TestIdentityQuota_FailingStreamCountsProportionally(t *testing.T) {
	c := newStreamGroup(200)
	failed, all := uint32(0), uint32(0)
	for range 60 {
		o := c.report(func(stream int) []outcometest.Counts {
			if stream == 0 { // reports first in every tick
				return []outcometest.Counts{{Instance: 1, Failed: 100}, {Instance: 2, OK: 100}}
			}
			return []outcometest.Counts{{Instance: 1, OK: 100}, {Instance: 2, OK: 100}}
		})
		failed, all = failed+o.Failed, all+o.OK+o.Failed
	}
	if 50*failed > all {
		t.Errorf("%d of %d results failed, want at most 2%%", failed, all)
	}
}

func TestIdentityQuota_LowTrafficCountsFully(t *testing.T) {
	c := newStreamGroup(200)
	results := uint32(0)
	for second := range 30 {
		o := c.report(func(stream int) []outcometest.Counts { // ten requests per second, from rotating streams
			if (stream+second)%20 == 0 {
				return []outcometest.Counts{{Instance: 1, OK: 1}}
			}
			return nil
		})
		results += o.OK
	}
	if results < 280 {
		t.Errorf("%d results counted, want at least 280", results)
	}
}

func TestIdentityQuota_RefusalCountsImmediately(t *testing.T) {
	c := newStreamGroup(200)
	for range 10 {
		c.report(func(int) []outcometest.Counts {
			return []outcometest.Counts{{Instance: 1, OK: 100}, {Instance: 2, OK: 100}}
		})
	}
	o := c.report(func(stream int) []outcometest.Counts {
		if stream == 7 {
			return []outcometest.Counts{{Instance: 1, Failed: 1, Refused: 1}, {Instance: 2, OK: 100}}
		}
		return []outcometest.Counts{{Instance: 2, OK: 100}}
	})
	if o.Refused.Count() != 1 || o.Failed != 1 {
		t.Errorf("outcomes = %+v, want one refusal", o)
	}
}
