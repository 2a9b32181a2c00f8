package regionsignal

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/stream/cachefile"
)

var signalFormat = cachefile.Format{Magic: "fairlead-signal", Description: "the region signal", Version: 1}

// After a routing control turns on, a gateway limits the region to each of rampPercents for rampStep.
var rampPercents = []int{10, 25, 50}

const rampStep = 30 * time.Second

// GatewayAcceptor combines a gateway's own readings with the leader's signal, and keeps the result in a
// file.
type GatewayAcceptor struct {
	holder *federation.Holder
	path   string
	// leaderSequence identifies the leader's latest observation that is not news to this gateway.
	leaderSequence uint64
	stepStarted    map[string]time.Time // by region, while it has a LimitPercent
}

// OpenGatewayAcceptor loads the signal in the file at path, if any, into holder.
func OpenGatewayAcceptor(holder *federation.Holder, path string, log *slog.Logger) *GatewayAcceptor {
	a := &GatewayAcceptor{holder: holder, path: path, stepStarted: map[string]time.Time{}}
	var signal federation.Signal
	result := signalFormat.Load(path, &signal)
	for _, warning := range result.Warnings {
		log.Warn(warning)
	}
	holder.Update(func(s *federation.State) {
		if result.Found {
			s.Signal = signal
		}
		if s.Signal.Observed {
			a.leaderSequence = s.LeaderSignal.Sequence // from the disk too, so it may be older
		}
		// A gateway that has lost the file must not serve without the signal that it has cached.
		s.Signal = withLeaderDocument(s)
	})
	return a
}

// Next implements [Acceptor].
func (a *GatewayAcceptor) Next(s *federation.State, readings []Reading) federation.Signal {
	if s.SignalSources.ARC == nil {
		return Advance(withLeaderDocument(s), readings)
	}
	next := Advance(s.Signal, readings)
	// The leader's observations stand in for the gateway's own while it has none.
	if _, readable := Newest(readings); !readable && s.LeaderSignal.Observed && s.LeaderSignal.Sequence != a.leaderSequence {
		next = Observe(next, s.LeaderSignal)
		a.leaderSequence = s.LeaderSignal.Sequence
	} else if readable {
		a.leaderSequence = s.LeaderSignal.Sequence
	}
	return a.ramp(s.Signal, next)
}

// withLeaderDocument returns the newer of the gateway's signal and the leader's. The leader's also
// prevails once the gateway's source has been removed or is no longer a set of routing controls.
func withLeaderDocument(s *federation.State) federation.Signal {
	own, leader := s.Signal, s.LeaderSignal
	if s.SignalSources.ARC == nil && leader.Sequence > 0 && (leader.Sequence > own.Sequence || own.Observed || !s.SignalSources.Enabled()) {
		return leader
	}
	return own
}

// ramp starts and raises the limits of regions that have been turned on. A control plane cannot tell
// from routing controls that it has missed an evacuation, so the gateway does not wait for one.
func (a *GatewayAcceptor) ramp(previous, next federation.Signal) federation.Signal {
	regions, now := maps.Clone(next.Regions), time.Now()
	for name, entry := range regions {
		started, known := a.stepStarted[name]
		switch {
		case entry.Off:
			continue
		case previous.Regions[name].Off:
			entry.LimitPercent, a.stepStarted[name] = rampPercents[0], now
		case entry.LimitPercent == 0:
		case !known: // the gateway has restarted
			a.stepStarted[name] = now
		case now.Sub(started) >= rampStep:
			step := slices.IndexFunc(rampPercents, func(p int) bool { return p > entry.LimitPercent })
			if entry.LimitPercent, a.stepStarted[name] = 0, now; step >= 0 {
				entry.LimitPercent = rampPercents[step]
			}
		}
		regions[name] = entry
	}
	if !maps.Equal(regions, next.Regions) {
		next.Sequence, next.Regions = previous.Sequence+1, regions
	}
	return next
}

// Accept implements [Acceptor]. The signal takes effect even if it cannot be saved, because a full disk
// must not prevent an evacuation.
func (a *GatewayAcceptor) Accept(_ context.Context, from *federation.State, signal federation.Signal) error {
	err := signalFormat.Save(a.path, signal)
	if !signal.Equal(from.Signal) {
		a.holder.Update(func(s *federation.State) { s.Signal = signal })
	}
	return err
}
