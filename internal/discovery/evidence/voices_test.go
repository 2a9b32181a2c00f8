package evidence

import (
	"fmt"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/model/outcome"
)

// crowd are the streams of one identity, to control or to a relay.
type crowd struct {
	in      *Ingest
	handles map[string]uint32
	merger  *outcome.Merger // nil: they report to control
	relay   Relay
	told    []*Reporter
	second  uint64
}

func crowdOf(n int, relayed bool) *crowd {
	c := &crowd{}
	var of map[string]string
	c.in, c.handles, of = services(2, "a")
	if relayed {
		c.merger = merger(of)
	}
	for range n {
		c.told = append(c.told, NewReporter("caller/shop"))
	}
	return c
}

// tell has each stream tell what it saw in a second, and one caller of another name
// beside them, and gives what is sealed of the first instance.
func (c *crowd) tell(seen func(stream int) []outcome.Observation) (out outcome.Outcomes) {
	c.second++
	take := func(r *Reporter, seen []outcome.Observation) {
		if c.merger != nil {
			c.merger.Add(&r.Stream, c.second, seen)
			return
		}
		b := Batch{Number: c.second}
		for _, s := range seen {
			b.Rows = append(b.Rows, outcome.Row{Instance: c.handles[s.Instance], OK: s.OK, Failed: s.Failed, Refused: s.Refused})
		}
		c.in.AddOutcomes(r, b)
	}
	for i, r := range c.told {
		take(r, seen(i))
	}
	if c.merger != nil {
		forward(c.in, &c.relay, c.merger, c.second, c.handles)
	}
	e, _ := c.in.Seal().row(c.handles["a0"])
	for _, o := range e.Outcomes {
		outcome.Join(&out, o)
	}
	return out
}

func TestTheStreamsOfOneIdentityWeighTogetherAsMuchAsOne(t *testing.T) {
	for _, relayed := range []bool{false, true} {
		for _, streams := range []int{1, 2, 40, 1000} {
			t.Run(fmt.Sprintf("%d streams, by a relay %v", streams, relayed), func(t *testing.T) {
				c := crowdOf(streams, relayed)
				all := outcome.Outcomes{}
				for second := range 20 {
					o := c.tell(func(int) []outcome.Observation {
						return []outcome.Observation{{Instance: "a0", OK: 30, Failed: 10}, {Instance: "a1", OK: 40}}
					})
					if second >= 10 { // it is known by then how many they are
						outcome.Join(&all, o)
					}
				}
				if n := all.OK + all.Failed; n < 9*outcome.Cap || n > 10*outcome.Cap || 5*all.Failed < n || 7*all.Failed > 2*n {
					t.Errorf("in ten seconds %d results count, of which %d failed; want about %d, and a quarter of them", n, all.Failed, 10*outcome.Cap)
				}
				if all.Reporters.Count() != 1 || all.Failing.Count() != 1 {
					t.Errorf("they are %d reporters, of whom %d fare worse; want one", all.Reporters.Count(), all.Failing.Count())
				}
			})
		}
	}
}

func TestOfAnIdentityWithManyStreamsOneThatFailsIsHeardAsOneOfThem(t *testing.T) {
	c := crowdOf(200, false)
	failed, all := uint32(0), uint32(0)
	for range 60 {
		o := c.tell(func(stream int) []outcome.Observation {
			if stream == 0 { // it speaks first in each second
				return []outcome.Observation{{Instance: "a0", Failed: 100}, {Instance: "a1", OK: 100}}
			}
			return []outcome.Observation{{Instance: "a0", OK: 100}, {Instance: "a1", OK: 100}}
		})
		failed, all = failed+o.Failed, all+o.OK+o.Failed
	}
	if 50*failed > all {
		t.Errorf("%d of %d results that count failed; one stream of 200 fails", failed, all)
	}
}

func TestWhatManyStreamsOfOneIdentitySeldomSeeCountsWhole(t *testing.T) {
	c := crowdOf(200, false)
	results := uint32(0)
	for second := range 30 {
		o := c.tell(func(stream int) []outcome.Observation { // ten calls a second, by ever others
			if (stream+second)%20 == 0 {
				return []outcome.Observation{{Instance: "a0", OK: 1}}
			}
			return nil
		})
		results += o.OK
	}
	if results < 280 {
		t.Errorf("of 300 results %d count", results)
	}
}

func TestARefusalOfOneOfManyStreamsCountsAtOnce(t *testing.T) {
	for _, relayed := range []bool{false, true} {
		c := crowdOf(200, relayed)
		for range 10 {
			c.tell(func(int) []outcome.Observation {
				return []outcome.Observation{{Instance: "a0", OK: 100}, {Instance: "a1", OK: 100}}
			})
		}
		o := c.tell(func(stream int) []outcome.Observation {
			if stream == 7 {
				return []outcome.Observation{{Instance: "a0", Failed: 1, Refused: 1}, {Instance: "a1", OK: 100}}
			}
			return []outcome.Observation{{Instance: "a1", OK: 100}}
		})
		if o.Refused.Count() != 1 || o.Failed != 1 {
			t.Errorf("by a relay %v: %+v", relayed, o)
		}
	}
}
