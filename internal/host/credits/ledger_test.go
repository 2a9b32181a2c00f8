package credits

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// formatTransfers formats grants as "g1 +50 x" and recalls as "g2 ?3 x".
func formatTransfers(messages []creditMessage) string {
	var out []string
	for _, m := range messages {
		if m.grant > 0 {
			out = append(out, fmt.Sprintf("%s +%d %s", m.gateway, m.grant, m.instance))
		}
		if m.recall > 0 {
			out = append(out, fmt.Sprintf("%s ?%d %s", m.gateway, m.recall, m.instance))
		}
	}
	return strings.Join(out, ", ")
}

func TestLedger_CreditHasOneOwner(t *testing.T) {
	l := newLedger()
	for _, step := range []struct {
		name string
		do   func() []creditMessage
		want string
	}{
		{"an instance without gateways", func() []creditMessage { return l.addInstance("x", "g", 10, nil) }, ""},
		{"gateways registered but not connected", func() []creditMessage { return l.setGateways([]string{"g1", "g2"}) }, ""},
		{"one gateway gets all", func() []creditMessage { return l.connect("g1", nil) }, "g1 +10 x"},
		{"second gateway triggers a recall of half", func() []creditMessage { return l.connect("g2", nil) }, "g1 ?5 x"},
		{"returned credits go to the gateway with none", func() []creditMessage { return l.returnCredits("g1", "x", 5) }, "g2 +5 x"},
		{"demand recalls idle credits", func() []creditMessage { return l.setQueueLength("g2", "g", 3) }, "g1 ?3 x"},
		{"partial return", func() []creditMessage { return l.returnCredits("g1", "x", 2) }, "g2 +2 x"},
		{"continued demand recalls more", l.rebalance, "g1 ?2 x"},
		{"demand stops", func() []creditMessage { return l.setQueueLength("g2", "g", 0) }, ""},
		{"disconnected gateway keeps its credits", func() []creditMessage { l.disconnect("g2"); return nil }, ""},
		{"only connected gateways receive grants", func() []creditMessage { return l.returnCredits("g1", "x", 1) }, "g1 +1 x"},
		{"gateway reconnects with more than its share", func() []creditMessage { return l.connect("g2", map[string]int{"x": 7}) }, "g2 ?2 x"},
		{"restarted gateway has no credits", func() []creditMessage { l.disconnect("g2"); return l.connect("g2", nil) }, "g1 +2 x, g2 +5 x"},
		{"suspended gateway receives nothing", func() []creditMessage { return l.suspendGrants("g2", "x", 5) }, "g1 +5 x"},
		{"resumed gateway receives credits", func() []creditMessage { l.resumeGrants("x"); return l.returnCredits("g1", "x", 4) }, "g2 +4 x"},
		{"retired gateway's credits are reclaimed", func() []creditMessage { return l.setGateways([]string{"g2"}) }, "g2 +6 x"},
		{"withdrawn instance's credits are not granted", func() []creditMessage { l.withdraw("x"); return l.returnCredits("g2", "x", 10) }, ""},
	} {
		if got := formatTransfers(step.do()); got != step.want {
			t.Fatalf("%s: %q, want %q", step.name, got, step.want)
		}
	}
	if l.outstandingCredits("x") != 0 {
		t.Errorf("%d credits outstanding, want 0", l.outstandingCredits("x"))
	}
}

// ledgerStep is a ledger operation and its expected transfers.
type ledgerStep struct {
	name string
	do   func() []creditMessage
	want string
}

func runSteps(t *testing.T, steps []ledgerStep) {
	t.Helper()
	for _, step := range steps {
		if got := formatTransfers(step.do()); got != step.want {
			t.Fatalf("%s: %q, want %q", step.name, got, step.want)
		}
	}
}

func TestLedger_SingleCreditFollowsDemand(t *testing.T) {
	l := newLedger()
	l.setGateways([]string{"g1", "g2"})
	l.connect("g1", nil)
	l.connect("g2", nil)
	runSteps(t, []ledgerStep{
		{"initial grant", func() []creditMessage { return l.addInstance("x", "g", 1, nil) }, "g1 +1 x"},
		{"g2 has demand", func() []creditMessage { return l.setQueueLength("g2", "g", 5) }, "g1 ?1 x"},
		{"credit moves to g2", func() []creditMessage { return l.returnCredits("g1", "x", 1) }, "g2 +1 x"},
		{"credit stays while g1 is idle", l.rebalance, ""},
		{"demand moves to g1", func() []creditMessage { l.setQueueLength("g2", "g", 0); return l.setQueueLength("g1", "g", 1) }, "g2 ?1 x"},
		{"credit moves to g1", func() []creditMessage { return l.returnCredits("g2", "x", 1) }, "g1 +1 x"},
	})
}

func TestLedger_LastIdleCreditFollowsDemand(t *testing.T) {
	l := newLedger()
	l.setGateways([]string{"g1", "g2"})
	l.connect("g1", nil)
	l.connect("g2", nil)
	runSteps(t, []ledgerStep{
		{"each has half", func() []creditMessage { return l.addInstance("x", "g", 4, nil) }, "g1 +2 x, g2 +2 x"},
		{"g2 has demand", func() []creditMessage { return l.setQueueLength("g2", "g", 9) }, "g1 ?1 x"},
		{"half of the idle credits move", func() []creditMessage { return l.returnCredits("g1", "x", 1) }, "g2 +1 x"},
		{"last idle credit is recalled", l.rebalance, "g1 ?1 x"},
		{"last idle credit moves", func() []creditMessage { return l.returnCredits("g1", "x", 1) }, "g2 +1 x"},
		{"credits stay while demand continues", l.rebalance, ""},
		{"g1 has demand", func() []creditMessage { return l.setQueueLength("g1", "g", 1) }, "g2 ?1 x"},
		{"gateway without credits has priority", func() []creditMessage { return l.returnCredits("g2", "x", 1) }, "g1 +1 x"},
	})
}

func TestLedger_RotatesScarceCredits(t *testing.T) {
	l := newLedger()
	l.setGateways([]string{"g1", "g2", "g3"})
	for _, g := range []string{"g1", "g2", "g3"} {
		l.connect(g, nil)
	}
	runSteps(t, []ledgerStep{
		{"one credit for three", func() []creditMessage { return l.addInstance("x", "g", 1, nil) }, "g1 +1 x"},
		{"g1 has demand", func() []creditMessage { return l.setQueueLength("g1", "g", 9) }, ""},
		{"g2 has demand", func() []creditMessage { return l.setQueueLength("g2", "g", 9) }, ""},
		{"g3 has demand", func() []creditMessage { return l.setQueueLength("g3", "g", 9) }, ""},
		{"rebalance recalls the credit once", l.rebalance, "g1 ?1 x"},
		{"credit moves to g2", func() []creditMessage { return l.returnCredits("g1", "x", 1) }, "g2 +1 x"},
		{"rebalance", l.rebalance, "g2 ?1 x"},
		{"credit moves to g3", func() []creditMessage { return l.returnCredits("g2", "x", 1) }, "g3 +1 x"},
		{"rebalance", l.rebalance, "g3 ?1 x"},
		{"credit returns to g1", func() []creditMessage { return l.returnCredits("g3", "x", 1) }, "g1 +1 x"},
	})
}

func TestLedger_BalancesAcrossGroup(t *testing.T) {
	l := newLedger()
	l.setGateways([]string{"g1", "g2"})
	l.connect("g1", nil)
	l.connect("g2", nil)
	l.setQueueLength("g1", "g", 9)
	runSteps(t, []ledgerStep{
		{"first instance goes to g1", func() []creditMessage { return l.addInstance("x", "g", 1, nil) }, "g1 +1 x"},
		{"second instance goes to g1", func() []creditMessage { return l.addInstance("y", "g", 1, nil) }, "g1 +1 y"},
		{"g2 has demand", func() []creditMessage { return l.setQueueLength("g2", "g", 9) }, ""},
		{"half is recalled", l.rebalance, "g1 ?1 x"},
		{"half moves to g2", func() []creditMessage { return l.returnCredits("g1", "x", 1) }, "g2 +1 x"},
		{"allocation is stable", l.rebalance, ""},
	})
}

func TestLedger_DeadGatewayStrandsOnlyItsOwnCredits(t *testing.T) {
	l := newLedger()
	l.setGateways([]string{"dead", "g1"})
	runSteps(t, []ledgerStep{
		{"adopted", func() []creditMessage { return l.addInstance("x", "g", 10, map[string]int{"dead": 4, "g1": 6}) }, ""},
		{"g1 has restarted too", func() []creditMessage { return l.connect("g1", nil) }, "g1 +6 x"},
		{"the dead gateway is retired", func() []creditMessage { return l.setGateways([]string{"g1"}) }, "g1 +4 x"},
	})
}

func TestLedger_UnknownBalancesFreezeCredits(t *testing.T) {
	l := newLedger()
	l.setGateways([]string{"g1", "g2", "g3"})
	l.addInstance("x", "g", 10, map[string]int{"g1": 10, "g2": 10, "g3": 10})
	runSteps(t, []ledgerStep{
		{"g1 reports", func() []creditMessage { return l.connect("g1", map[string]int{"x": 4}) }, ""},
		{"g2 reports", func() []creditMessage { return l.connect("g2", nil) }, ""},
		{"a returned credit could not be granted", func() []creditMessage { return l.setQueueLength("g2", "g", 1) }, ""},
		{"g3 is dropped", func() []creditMessage { return l.setGateways([]string{"g1", "g2"}) }, "g1 +1 x, g2 +5 x"},
	})
}

func TestLedger_DefaultLimitIgnoresDisconnectedGateways(t *testing.T) {
	l := newLedger()
	l.setGateways([]string{"g1", "g2"})
	l.addInstance("x", "g", 0, map[string]int{"g1": 100})
	runSteps(t, []ledgerStep{
		{"g2 is not starved", func() []creditMessage { return l.connect("g2", nil) }, "g2 +100 x"},
		{"g1 returns", func() []creditMessage { return l.connect("g1", map[string]int{"x": 100}) }, "g1 ?50 x, g2 ?50 x"},
		{"the excess is not granted again", func() []creditMessage { return l.returnCredits("g1", "x", 50) }, ""},
	})
	if l.disconnect("g1"); len(l.strandedCredits("x")) > 0 || !l.mayOwnCredits("g1", "x") {
		t.Errorf("stranded credits = %v; want none, but a drain that waits for g1", l.strandedCredits("x"))
	}
}

func TestLedger_ColdStartLeavesCreditsForIdleGateways(t *testing.T) {
	l := newLedger()
	l.setGateways([]string{"g1", "g2"})
	l.connect("g1", nil)
	l.connect("g2", nil)
	l.setQueueLength("g1", "g", 7)
	runSteps(t, []ledgerStep{{"grant", func() []creditMessage { return l.addInstance("x", "g", 10, nil) }, "g1 +7 x, g2 +3 x"}})
}

func TestLedger_BarredGatewayReturnsItsCredits(t *testing.T) {
	l, both := newLedger(), []string{"g1", "g2"}
	l.setGateways(both)
	l.connect("g1", nil)
	l.connect("g2", nil)
	l.addInstance("x", "g", 4, nil)
	runSteps(t, []ledgerStep{
		{"barred", func() []creditMessage { return l.setGateways(both, "g1") }, "g1 ?2 x"},
		{"its queue is ignored", func() []creditMessage { return l.setQueueLength("g1", "g", 1) }, ""},
		{"credits move once returned", func() []creditMessage { return l.returnCredits("g1", "x", 2) }, "g2 +2 x"},
		{"admitted again", func() []creditMessage { return l.setGateways(both) }, "g2 ?2 x"},
	})
}

// Well-behaved gateways act in random order. Streams can break at any time and lose messages in
// flight.
func TestLedger_CreditsSumToConcurrency(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := newLedger()
		balances := map[string]map[string]int{} // actual balances by gateway and instance
		up := map[string]bool{}                 // connected gateways
		sizes := map[string]int{}               // concurrency by instance
		names := []string{"g1", "g2", "g3"}
		known := []string{}
		deliver := func(messages []creditMessage) {
			for _, m := range messages {
				if m.grant > 0 && !up[m.gateway] {
					t.Fatalf("granted to %s, whose stream is down", m.gateway)
				}
				if m.grant > 0 {
					balances[m.gateway][m.instance] += m.grant
				}
			}
		}
		pick := func(from []string, label string) string { return rapid.SampledFrom(from).Draw(t, label) }
		t.Repeat(map[string]func(*rapid.T){
			"open": func(*rapid.T) {
				id := fmt.Sprintf("i%d", len(sizes))
				sizes[id] = rapid.IntRange(1, 12).Draw(t, "size")
				deliver(l.addInstance(id, pick([]string{"a", "b"}, "group"), sizes[id], nil))
			},
			"register": func(*rapid.T) {
				known = rapid.SliceOfNDistinct(rapid.SampledFrom(names), 0, 3, rapid.ID[string]).Draw(t, "known")
				for _, g := range names {
					if !slices.Contains(known, g) {
						delete(balances, g)
						delete(up, g)
					}
				}
				deliver(l.setGateways(known, rapid.SliceOf(rapid.SampledFrom(names)).Draw(t, "barred")...))
			},
			"connect": func(*rapid.T) {
				if len(known) == 0 {
					return
				}
				g := pick(known, "gateway")
				if balances[g] == nil || rapid.Bool().Draw(t, "new process") {
					balances[g] = map[string]int{}
				}
				up[g] = true
				deliver(l.connect(g, maps.Clone(balances[g])))
			},
			"break": func(*rapid.T) {
				g := pick(names, "gateway")
				delete(up, g)
				l.disconnect(g)
			},
			"return": func(*rapid.T) {
				g := pick(names, "gateway")
				for _, id := range slices.Sorted(maps.Keys(balances[g])) {
					if n := balances[g][id]; n > 0 {
						give := rapid.IntRange(1, n).Draw(t, "give")
						balances[g][id] -= give
						if up[g] {
							deliver(l.returnCredits(g, id, give))
						} // otherwise the message is lost until the gateway reconnects and reports its balance
						return
					}
				}
			},
			"demand": func(*rapid.T) {
				g := pick(names, "gateway")
				deliver(l.setQueueLength(g, pick([]string{"a", "b"}, "group"), rapid.IntRange(0, 5).Draw(t, "waiting")))
			},
			"restart the host": func(*rapid.T) {
				old, saved := l, l.strictBalances()
				l = newLedger()
				l.setGateways(known)
				clear(up)
				for id, p := range old.instances {
					deliver(l.addInstance(id, p.group, sizes[id], saved[id]))
				}
			},
			"rebalance": func(*rapid.T) { deliver(l.rebalance()) },
			"withdraw": func(*rapid.T) {
				if len(sizes) > 0 {
					l.withdraw(pick(slices.Sorted(maps.Keys(sizes)), "instance"))
				}
			},
			"": func(*rapid.T) {
				for id, p := range l.instances {
					if p.totalOwned() > sizes[id] {
						t.Fatalf("instance %s: %d outstanding of %d", id, p.totalOwned(), sizes[id])
					}
					actual := 0
					for g := range balances {
						actual += balances[g][id]
						if balances[g][id] > p.owned[g] {
							t.Fatalf("%s has %d credits for %s, but the ledger records %d", g, balances[g][id], id, p.owned[g])
						}
					}
					if actual > sizes[id] {
						t.Fatalf("instance %s: %d credits outstanding, want at most %d", id, actual, sizes[id])
					}
				}
			},
		})
	})
}

// After any history, once all gateways are connected and the instance is resumed, some gateway has a
// credit for it.
func TestLedger_NoInstanceStarves(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l, owned := newLedger(), map[string]map[string]int{} // actual balances by gateway and instance
		gateways := []string{"g1", "g2", "g3"}[:rapid.IntRange(1, 3).Draw(t, "gateways")]
		instances := []string{"x", "y"}
		for _, g := range gateways {
			owned[g] = map[string]int{}
		}
		apply := func(messages []creditMessage) {
			for _, m := range messages {
				owned[m.gateway][m.instance] += m.grant
			}
		}
		apply(l.setGateways(gateways))
		for _, x := range instances {
			assumed := rapid.MapOf(rapid.SampledFrom(gateways), rapid.IntRange(0, 3)).Draw(t, "inherited")
			apply(l.addInstance(x, "g", rapid.IntRange(0, 3).Draw(t, "size of "+x), assumed))
		}
		for range rapid.IntRange(0, 40).Draw(t, "steps") {
			g, x := rapid.SampledFrom(gateways).Draw(t, "gateway"), rapid.SampledFrom(instances).Draw(t, "instance")
			n := owned[g][x]
			switch rapid.IntRange(0, 5).Draw(t, "step") {
			case 0:
				apply(l.connect(g, owned[g]))
			case 1:
				l.disconnect(g)
			case 2:
				owned[g][x] = 0
				apply(l.returnCredits(g, x, n))
			case 3:
				owned[g][x] = 0
				apply(l.suspendGrants(g, x, n))
			case 4:
				apply(l.setQueueLength(g, "g", rapid.IntRange(0, 9).Draw(t, "waiting")))
			case 5:
				owned[g] = map[string]int{} // the gateway restarts
				l.disconnect(g)
				apply(l.connect(g, nil))
			}
		}
		for _, g := range gateways {
			l.disconnect(g)
			apply(l.connect(g, owned[g]))
		}
		for _, x := range instances {
			apply(l.resumeGrants(x))
		}
		for _, x := range instances {
			if len(l.instances[x].owned) == 0 {
				t.Fatalf("no gateway has a credit for %s: %s", x, fmt.Sprintf("%+v", *l.instances[x]))
			}
		}
	})
}

func TestLedger_OnlyAWithdrawnInstanceLendsACredit(t *testing.T) {
	l := newLedger()
	l.setGateways([]string{"g1", "g2"})
	l.connect("g1", nil)
	l.connect("g2", nil)
	l.addInstance("x", "g", 1, nil)
	if l.returnCredits("g2", "x", -1); l.mayOwnCredits("g2", "x") {
		t.Error("a gateway took a credit of an instance in service")
	}
	l.withdraw("x")
	l.returnCredits("g2", "x", -1)
	if l.returnCredits("g1", "x", 1); l.outstandingCredits("x") != 1 {
		t.Error("the drain does not wait for the upgraded connection")
	}
	if l.returnCredits("g2", "x", 1); l.outstandingCredits("x") != 0 {
		t.Error("the drain does not end")
	}
}

// starve returns a ledger in which g1 has all credits of instance x and answers no recall, while g2 has a queue. It also returns
// what g2 has been granted by then. g1 claims a queue too, and calls between after each rebalance.
func starve(concurrency int, between func(*ledger) []creditMessage) (l *ledger, granted int) {
	l = newLedger()
	l.setGateways([]string{"g1", "g2"})
	l.connect("g1", nil)
	l.addInstance("x", "g", concurrency, nil)
	l.connect("g2", nil)
	l.setQueueLength("g2", "g", 5)
	for range 2 * maxUnanswered {
		for _, m := range slices.Concat(l.setQueueLength("g1", "g", 1000), l.rebalance(), between(l)) {
			if m.gateway == "g2" {
				granted += m.grant
			}
		}
	}
	return l, granted
}

func TestLedger_GatewayCannotWithholdADefaultLimit(t *testing.T) {
	for name, between := range map[string]func(*ledger) []creditMessage{
		"silent":       func(*ledger) []creditMessage { return nil },
		"reconnecting": func(l *ledger) []creditMessage { return l.connect("g1", map[string]int{"x": 100}) },
	} {
		l, granted := starve(0, between)
		if granted != 100 || l.instances["x"].owned["g1"] != 100 {
			t.Fatalf("%s: g2 got %d credits, and the balances are %v; want 100 each", name, granted, l.instances["x"].owned)
		}
		runSteps(t, []ledgerStep{
			{"g1's requests were only long", func() []creditMessage { return l.returnCredits("g1", "x", 10) }, "g1 ?40 x, g2 ?50 x"},
			{"the excess is not granted again", func() []creditMessage { return l.returnCredits("g1", "x", 40) }, ""},
		})
	}
}

func TestLedger_ReportsTheGatewayThatWithholdsAStrictLimit(t *testing.T) {
	l, granted := starve(4, func(*ledger) []creditMessage { return nil })
	if got := l.strandedCredits("x"); granted != 0 || !maps.Equal(got, map[string]int{"g1": 4}) || l.withheldCount() != 1 {
		t.Fatalf("g2 got %d credits, and %v are stranded; want none, and g1's 4", granted, got)
	}
	if got := formatTransfers(l.returnCredits("g1", "x", 1)); got != "g2 +1 x" || len(l.strandedCredits("x"))+l.withheldCount() > 0 {
		t.Errorf("after a return: transfers %q, and %v are stranded", got, l.strandedCredits("x"))
	}
}
