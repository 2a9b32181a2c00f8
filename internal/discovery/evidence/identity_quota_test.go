package evidence

import (
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/outcome"
)

// streamGroup is a set of streams that share one identity.
type streamGroup struct {
	in        *Collector
	handles   map[string]uint32
	merger    *outcome.Merger // nil if they report directly, without a relay
	relay     RelayDeduplicator
	reporters []*ClientStream
	second    uint64
}

func newStreamGroup(n int, relayed bool) *streamGroup {
	c := &streamGroup{}
	var serviceOf map[string]string
	c.in, c.handles, serviceOf = newIngestWithServices(2, "a")
	if relayed {
		c.merger = newMerger(serviceOf)
	}
	for range n {
		c.reporters = append(c.reporters, NewClientStream("caller/shop"))
	}
	return c
}

// report submits one tick of observations from each stream and returns the emitted outcomes of a0.
func (c *streamGroup) report(seen func(stream int) []outcome.Observation) (out outcome.Outcomes) {
	c.second++
	submit := func(r *ClientStream, seen []outcome.Observation) {
		if c.merger != nil {
			c.merger.Add(&r.Stream, c.second, seen)
			return
		}
		b := Batch{Sequence: c.second}
		for _, s := range seen {
			b.Instances = append(b.Instances, outcome.InstanceCounts{Instance: c.handles[s.Instance], OK: s.OK, Failed: s.Failed, Refused: s.Refused})
		}
		c.in.AddOutcomes(r, b)
	}
	for i, r := range c.reporters {
		submit(r, seen(i))
	}
	if c.merger != nil {
		forward(c.in, &c.relay, c.merger, c.second, c.handles)
	}
	e, _ := c.in.EndTick().row(c.handles["a0"])
	for _, o := range e.Outcomes {
		outcome.Accumulate(&out, o)
	}
	return out
}

func TestIdentityQuota_SharedByAllStreams(t *testing.T) {
	for _, relayed := range []bool{false, true} {
		for _, streams := range []int{1, 2, 40, 1000} {
			t.Run(fmt.Sprintf("streams=%d,relayed=%v", streams, relayed), func(t *testing.T) {
				c := newStreamGroup(streams, relayed)
				all := outcome.Outcomes{}
				for second := range 20 {
					o := c.report(func(int) []outcome.Observation {
						return []outcome.Observation{{Instance: "a0", OK: 30, Failed: 10}, {Instance: "a1", OK: 40}}
					})
					if second >= 10 { // the quota has converged
						outcome.Accumulate(&all, o)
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
}

func TestIdentityQuota_FailingStreamCountsProportionally(t *testing.T) {
	c := newStreamGroup(200, false)
	failed, all := uint32(0), uint32(0)
	for range 60 {
		o := c.report(func(stream int) []outcome.Observation {
			if stream == 0 { // reports first in every tick
				return []outcome.Observation{{Instance: "a0", Failed: 100}, {Instance: "a1", OK: 100}}
			}
			return []outcome.Observation{{Instance: "a0", OK: 100}, {Instance: "a1", OK: 100}}
		})
		failed, all = failed+o.Failed, all+o.OK+o.Failed
	}
	if 50*failed > all {
		t.Errorf("%d of %d results failed, want at most 2%%", failed, all)
	}
}

func TestIdentityQuota_LowTrafficCountsFully(t *testing.T) {
	c := newStreamGroup(200, false)
	results := uint32(0)
	for second := range 30 {
		o := c.report(func(stream int) []outcome.Observation { // ten requests per second, from rotating streams
			if (stream+second)%20 == 0 {
				return []outcome.Observation{{Instance: "a0", OK: 1}}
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
	for _, relayed := range []bool{false, true} {
		c := newStreamGroup(200, relayed)
		for range 10 {
			c.report(func(int) []outcome.Observation {
				return []outcome.Observation{{Instance: "a0", OK: 100}, {Instance: "a1", OK: 100}}
			})
		}
		o := c.report(func(stream int) []outcome.Observation {
			if stream == 7 {
				return []outcome.Observation{{Instance: "a0", Failed: 1, Refused: 1}, {Instance: "a1", OK: 100}}
			}
			return []outcome.Observation{{Instance: "a1", OK: 100}}
		})
		if o.Refused.Count() != 1 || o.Failed != 1 {
			t.Errorf("relayed = %v: outcomes = %+v, want one refusal", relayed, o)
		}
	}
}
