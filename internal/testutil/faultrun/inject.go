package faultrun

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
	"github.com/fairlead-platform/fairlead/internal/testutil/regionsim"
)

// injector applies faults to a region and repairs them.
type injector struct {
	cluster *clustertest.Cluster
	region  *regionsim.Region
	logf    func(format string, args ...any)
}

// run applies each fault at its time, or as soon afterwards as its component has been repaired. It
// returns when all have been repaired, or a repair has failed.
func (in injector) run(ctx context.Context, schedule []Fault) error {
	start := time.Now()
	group, ctx := errgroup.WithContext(ctx)
	busy := map[string]*sync.Mutex{}
	for _, spec := range kindSpecs {
		busy[spec.component] = &sync.Mutex{}
	}
	for _, f := range schedule {
		if !retry.Sleep(ctx, time.Until(start.Add(f.At))) {
			break
		}
		component := busy[kindSpecs[f.Kind].component]
		component.Lock()
		group.Go(func() error {
			defer component.Unlock()
			ctx, cancel := context.WithTimeout(ctx, f.Length+recoveryTimeout)
			defer cancel()
			if err := in.apply(ctx, f); err != nil {
				return fmt.Errorf("cannot repair %s at %s: %w", f.Kind, f.At.Round(time.Second), err)
			}
			return nil
		})
	}
	return group.Wait()
}

func (in injector) apply(ctx context.Context, f Fault) error {
	hold := func(target string) {
		in.logf("%s: %s", f.Kind, target)
		retry.Sleep(ctx, f.Length)
	}
	switch relay := in.cluster.Relays[f.Target%len(in.cluster.Relays)]; f.Kind {
	case KillLeader, PauseLeader:
		return in.replaceLeader(ctx, f.Kind, hold)
	case KillRelay:
		relay.Kill()
		hold(relay.Name)
		if err := relay.Start(ctx); err != nil {
			return err
		}
		in.logf("restarted %s", relay.Name)
	case PauseRelay:
		relay.Pause()
		hold(relay.Name)
		relay.Resume()
		in.logf("resumed %s", relay.Name)
	case FailDatabase:
		if err := in.cluster.Database.FailOver(func() { hold("the primary") }); err != nil {
			return err
		}
		in.logf("promoted the database's standby and built a new one")
	case HangBucket:
		resume := in.cluster.Bucket.Hang()
		hold("all requests")
		in.logf("resumed the bucket, which had held %d requests", resume())
	case LoseZone:
		zone := regionsim.Zones[f.Target%len(regionsim.Zones)]
		in.region.LoseZone(zone)
		hold(zone)
		in.region.RestoreZone(zone)
		in.logf("restored zone %s", zone)
	}
	return nil
}

// replaceLeader kills or pauses the leader. A killed leader may restart before its lease has expired,
// but a paused one resumes only after the other replica has been elected.
func (in injector) replaceLeader(ctx context.Context, kind Kind, hold func(target string)) error {
	old, err := in.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	start := time.Now()
	if kind == KillLeader {
		old.Kill()
		hold(old.Name)
		// A replica exits if it starts while the database is down. Restart it, as a service manager would.
		for err := old.Start(ctx); err != nil; err = old.Start(ctx) {
			if in.logf("%s did not start; retrying", old.Name); !retry.Sleep(ctx, 2*time.Second) {
				return err
			}
		}
	} else {
		old.Pause()
		defer old.Resume()
		hold(old.Name)
	}
	next, err := in.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	in.logf("%s is back; %s was elected %s after the fault", old.Name, next.Name, next.LeadingSince().Sub(start).Round(100*time.Millisecond))
	return nil
}
