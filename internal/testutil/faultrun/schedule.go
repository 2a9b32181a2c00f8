package faultrun

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"
)

// Kind is a kind of fault.
type Kind string

// The kinds of fault.
const (
	KillLeader   Kind = "kill-leader"
	PauseLeader  Kind = "pause-leader"
	KillRelay    Kind = "kill-relay"
	PauseRelay   Kind = "pause-relay"
	FailDatabase Kind = "fail-database"
	HangBucket   Kind = "hang-bucket"
	LoseZone     Kind = "lose-zone"
)

// Kinds lists every kind of fault.
var Kinds = []Kind{KillLeader, PauseLeader, KillRelay, PauseRelay, FailDatabase, HangBucket, LoseZone}

// kindSpecs gives each kind's component and the range of its length. Pauses exceed the leader's
// lease, and hangs exceed the timeout of a bucket request.
var kindSpecs = map[Kind]struct {
	component         string
	shortest, longest time.Duration
}{
	KillLeader:   {"control", time.Second, 15 * time.Second},
	PauseLeader:  {"control", 7 * time.Second, 25 * time.Second},
	KillRelay:    {"relay", time.Second, 15 * time.Second},
	PauseRelay:   {"relay", 7 * time.Second, 40 * time.Second},
	FailDatabase: {"database", 0, 10 * time.Second},
	HangBucket:   {"bucket", 20 * time.Second, 90 * time.Second},
	LoseZone:     {"zone", 20 * time.Second, 60 * time.Second},
}

// The range of the quiet time before a fault that overlaps no other.
const shortestGap, longestGap = 10 * time.Second, 25 * time.Second

// Fault is one entry of a schedule.
type Fault struct {
	Kind Kind
	// At is the time from the start of the schedule, and Length the time until the repair starts.
	At, Length time.Duration
	// Target selects the relay or the zone, modulo their number.
	Target int
}

func (f Fault) String() string {
	return fmt.Sprintf("%7s  %-13s for %s", f.At.Round(time.Second), f.Kind, f.Length.Round(100*time.Millisecond))
}

// NewSchedule returns the faults that a seed determines, in order. They come in shuffled rounds of
// all kinds. The first round is complete even if it exceeds duration. A third of the faults start
// during the previous one, unless their component has not been repaired yet.
//
// After the first round, no process is killed in the last third: restarts would hide memory leaks.
func NewSchedule(seed uint64, duration time.Duration) (schedule []Fault) {
	random := rand.New(rand.NewPCG(seed, 0))
	between := func(low, high time.Duration) time.Duration {
		return low + time.Duration(random.Int64N(int64(high-low)+1))
	}
	var previous Fault
	var allRepaired time.Duration
	repaired := map[string]time.Duration{} // by component
	for round := 0; ; round++ {
		kinds := slices.Clone(Kinds)
		random.Shuffle(len(kinds), func(i, j int) { kinds[i], kinds[j] = kinds[j], kinds[i] })
		for _, kind := range kinds {
			spec := kindSpecs[kind]
			f := Fault{Kind: kind, Length: between(spec.shortest, spec.longest), Target: random.IntN(6)}
			f.At = between(previous.At, previous.At+previous.Length)
			if random.IntN(3) > 0 || f.At < repaired[spec.component]+shortestGap {
				f.At = allRepaired + between(shortestGap, longestGap)
			}
			switch {
			case round == 0:
			case f.At+f.Length > duration:
				return schedule
			case (kind == KillLeader || kind == KillRelay) && f.At > duration*2/3:
				continue
			}
			schedule, previous = append(schedule, f), f
			repaired[spec.component] = f.At + f.Length
			allRepaired = max(allRepaired, f.At+f.Length)
		}
	}
}
