// Package scenario tests Fairlead as a whole. It runs the real binary as a region in private namespaces,
// under load from every kind of client, and applies a [Plan] of overlapping user operations and faults.
//
// A run is judged by what the clients received and by which processes really ran, never by status alone.
// To add an operation or a fault, add an entry to the table in operations.go or faults.go.
package scenario

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// Plan is a sequence of rounds. After each round, the region must reach the state that its operations
// asked for.
type Plan []Round

// Round is a list of steps, sorted by time.
type Round []Step

// Step is an operation or a fault.
type Step struct {
	// At is the time from the start of the round. An operation also waits for the target's previous one.
	At time.Duration
	// Target is the name of a service, or "region".
	Target, Action string
	// Variant is one of the action's variants, or "-" if it has none.
	Variant string
	// Length is the time until a fault is repaired. It is zero for an operation.
	Length time.Duration
}

const region = "region"

// kind is a set of kinds of target.
type kind int

const (
	deployed  kind = 1 << iota // a service whose revisions overlap
	exclusive                  // a service with one instance and an exclusive handover
	pods                       // a service that is discovered in Kubernetes
	movable                    // a deployed service that runs on the Kubernetes runtime, or on hosts
	wholeRegion
	anyService = deployed | exclusive | pods
)

// serviceNames lists the services of a generated plan. The names of those that speak gRPC start with rpc.
var serviceNames = []string{
	"web-1", "web-2", "web-3", "web-4", "web-5", "web-6", "web-7", "web-8", "rpc-1", "rpc-2", "solo-1", "pods-1", "pods-2", "pods-3",
	"kube-1", "kube-2",
}

func kindOf(target string) kind {
	prefix, _, _ := strings.Cut(target, "-")
	return map[string]kind{
		"web": deployed, "rpc": deployed, "kube": deployed | movable, "solo": exclusive, "pods": pods, region: wholeRegion,
	}[prefix]
}

// action is an operation or a fault.
type action struct {
	name     string
	targets  kind
	variants []string
	// weight is the number of additional copies in the deck that plans draw from.
	weight int
	// spans names an operation that a fault harms only if it lasts from the operation's start to its end,
	// which chance seldom arranges. Plans run it on each of its targets during the fault.
	spans string
	// run is called with the world's lock held. For a fault, it must call call.hold.
	run func(call)
}

func findAction(s Step) (action, bool) {
	table := operations
	if s.Length > 0 {
		table = faults
	}
	a := lookUp(table, s.Action, kindOf(s.Target))
	return a, a.name != "" && slices.Contains(a.variantNames(), s.Variant)
}

func (a action) variantNames() []string {
	if len(a.variants) == 0 {
		return []string{"-"}
	}
	return a.variants
}

// generator draws from shuffled decks instead of independently, so that even a short run covers most
// operations and faults.
type generator struct {
	*rand.Rand
	decks map[string][]string
}

// draw returns the next card of the named deck. The copies of a card are spread evenly, so that a card
// with two copies has one in each half.
func (g generator) draw(deck string, cards []string) string {
	if len(g.decks[deck]) == 0 {
		copies, at := map[string]float64{}, map[float64]string{}
		for _, card := range cards {
			copies[card]++
		}
		for _, card := range slices.Sorted(maps.Keys(copies)) {
			for i := range int(copies[card]) {
				at[(float64(i)+g.Float64())/copies[card]] = card
			}
		}
		for _, position := range slices.Sorted(maps.Keys(at)) {
			g.decks[deck] = append(g.decks[deck], at[position])
		}
	}
	card := g.decks[deck][0]
	g.decks[deck] = g.decks[deck][1:]
	return card
}

func (g generator) seconds(low, high float64) time.Duration {
	return time.Duration((low + (high-low)*g.Float64()) * float64(time.Second)).Round(100 * time.Millisecond)
}

func (g generator) step(at time.Duration, target string, a action) Step {
	return Step{At: at, Target: target, Action: a.name, Variant: g.draw(fmt.Sprint(a.name, a.targets), a.variantNames())}
}

// deckOf returns the names of the actions that apply to any of the targets, repeated according to their weights.
func deckOf(table []action, targets kind) (deck []string) {
	for _, a := range table {
		if a.targets&targets != 0 {
			deck = append(deck, slices.Repeat([]string{a.name}, 1+a.weight)...)
		}
	}
	return deck
}

// lookUp returns the named action for any of the targets, or the zero action.
func lookUp(table []action, name string, targets kind) action {
	if i := slices.IndexFunc(table, func(a action) bool { return a.name == name && a.targets&targets != 0 }); i >= 0 {
		return table[i]
	}
	return action{}
}

func (a action) targetNames() []string {
	return slices.DeleteFunc(append(slices.Clone(serviceNames), region), func(t string) bool { return kindOf(t)&a.targets == 0 })
}

// NewPlan returns the rounds that a seed determines. A longer plan begins with the shorter one.
func NewPlan(seed uint64, rounds int) (plan Plan) {
	g := generator{rand.New(rand.NewPCG(seed, 0)), map[string][]string{}}
	for range rounds {
		round := slices.Concat(g.faults(), g.faults())
		for _, target := range append(slices.Clone(serviceNames), region) {
			round = append(round, g.operations(target)...)
		}
		slices.SortStableFunc(round, func(a, b Step) int { return cmp.Compare(a.At, b.At) })
		plan = append(plan, round)
	}
	return plan
}

// operations returns the same operation twice, or one that up to two others interrupt.
func (g generator) operations(target string) []Step {
	k := kindOf(target)
	deck := deckOf(operations, k)
	first := lookUp(operations, g.draw(fmt.Sprint("operations", k), deck), k)
	steps := []Step{g.step(g.seconds(0, 10), target, first)}
	then := func(a action, gap time.Duration) {
		steps = append(steps, g.step(steps[len(steps)-1].At+gap, target, a))
	}
	if g.draw(fmt.Sprint("repeat ", first.name, k), []string{"once", "twice"}) == "twice" {
		then(first, g.seconds(0.5, 7))
	} else {
		for range g.IntN(3) {
			then(lookUp(operations, deck[g.IntN(len(deck))], k), g.seconds(0.2, 2+13*float64(g.IntN(2))))
		}
	}
	return steps
}

// faults returns faults that do not overlap each other, and the operations that they span.
func (g generator) faults() (steps []Step) {
	const all = anyService | movable | wholeRegion
	for at := g.seconds(0, 8); at < 25*time.Second; {
		a := lookUp(faults, g.draw("faults", deckOf(faults, all)), all)
		targets := a.targetNames()
		s := g.step(at, targets[g.IntN(len(targets))], a)
		if s.Length = g.seconds(8, 45); a.spans != "" {
			s.Length = g.seconds(32, 45)
			operation := lookUp(operations, a.spans, all)
			for _, target := range operation.targetNames() {
				steps = append(steps, g.step(at+g.seconds(1, 7), target, operation))
			}
		}
		steps, at = append(steps, s), at+s.Length+g.seconds(1, 5)
	}
	return steps
}

func (s Step) String() string {
	text := fmt.Sprintf("%6s  %-7s %s %s", s.At, s.Target, s.Action, s.Variant)
	if s.Length > 0 {
		text += " for " + s.Length.String()
	}
	return strings.TrimSuffix(strings.Replace(text, " - ", " ", 1), " -")
}

// String returns the text that [ParsePlan] reads.
func (p Plan) String() string {
	var text strings.Builder
	for _, round := range p {
		text.WriteString("round\n")
		for _, s := range round {
			fmt.Fprintln(&text, s)
		}
	}
	return text.String()
}

// ParsePlan reads lines of the form "round" and "AT TARGET ACTION [VARIANT] [for LENGTH]". A comment
// starts with #.
func ParsePlan(text string) (plan Plan, err error) {
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		switch fields := strings.Fields(line); {
		case len(fields) == 0:
		case len(fields) == 1 && fields[0] == "round":
			plan = append(plan, nil)
		case len(plan) == 0:
			return nil, fmt.Errorf("the plan must begin with the line %q", "round")
		default:
			s, err := parseStep(fields)
			if err != nil {
				return nil, fmt.Errorf("invalid step %q: %w", strings.TrimSpace(line), err)
			}
			plan[len(plan)-1] = append(plan[len(plan)-1], s)
		}
	}
	if len(plan) == 0 {
		return nil, fmt.Errorf("the plan has no rounds")
	}
	return plan, nil
}

func parseStep(fields []string) (s Step, err error) {
	if n := len(fields); n > 2 && fields[n-2] == "for" {
		if s.Length, err = time.ParseDuration(fields[n-1]); err != nil {
			return s, err
		}
		fields = fields[:n-2]
	}
	if len(fields) == 3 {
		fields = append(fields[:3:3], "-")
	}
	if len(fields) != 4 {
		return s, fmt.Errorf("want AT TARGET ACTION [VARIANT] [for LENGTH]")
	}
	s.Target, s.Action, s.Variant = fields[1], fields[2], fields[3]
	if _, ok := findAction(s); !ok {
		return s, fmt.Errorf("operations.go and faults.go have no such action for this target")
	}
	s.At, err = time.ParseDuration(fields[0])
	return s, err
}

// services returns the services that a run of the plan needs: at least one, to carry load.
func (p Plan) services() (names []string) {
	for _, s := range slices.Concat(p...) {
		if s.Target != region && !slices.Contains(names, s.Target) {
			names = append(names, s.Target)
		}
		if s.Variant == "moved" {
			names = union(names, []string{partnerOf(s.Target)})
		}
	}
	if slices.Sort(names); len(names) == 0 {
		return serviceNames[:1]
	}
	return names
}

// has reports whether the plan has a service of a kind.
func (p Plan) has(k kind) bool {
	return slices.ContainsFunc(p.services(), func(name string) bool { return kindOf(name)&k != 0 })
}

// Shorten removes the parts of a plan that its failure does not need. The last round must be the one
// that failed, and service the one that it failed for. It returns the shortest plan for which fails
// returned true, which may be p.
func (p Plan) Shorten(service string, fails func(Plan) bool) Plan {
	focused := p.Focus(service)
	if last := focused[len(focused)-1:]; len(p) > 1 && fails(last) {
		p = last
	} else if focused.String() == p.String() || fails(focused) {
		p = focused
	} else {
		return p
	}
	for r := len(p) - 2; r >= 0; r-- {
		if shorter := slices.Delete(slices.Clone(p), r, r+1); fails(shorter) {
			p = shorter
		}
	}
	for r := range p {
		for i := len(p[r]) - 1; i >= 0; i-- {
			shorter := slices.Clone(p)
			if shorter[r] = slices.Delete(slices.Clone(p[r]), i, i+1); fails(shorter) {
				p = shorter
			}
		}
	}
	return p
}

// Focus returns the plan without the steps of other services.
func (p Plan) Focus(service string) (focused Plan) {
	for _, round := range p {
		focused = append(focused, slices.DeleteFunc(slices.Clone(round), func(s Step) bool { return s.Target != service && s.Target != region }))
	}
	return focused
}
