// Package faultrun injects a schedule of faults into a simulated region under load, and checks that
// the region stays correct and recovers.
//
// Besides the rules that the subscribers of package regionsim check, it records two histories of
// concurrent reads and conditional writes: one through the public API of both replicas, and one
// through store clients of the same database. Both must be linearizable and lose no acknowledged write.
package faultrun

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/testutil/clustertest"
	"github.com/fairlead-platform/fairlead/internal/testutil/regionsim"
)

const (
	// recoveryTimeout limits the wait for a repair, and for convergence after the last one.
	recoveryTimeout = 3 * time.Minute
	setupTimeout    = 15 * time.Minute
	deployInterval  = 20 * time.Second
	// memorySampleCount is how often memory is sampled during a run.
	memorySampleCount = 60
)

// Config configures a run.
type Config struct {
	// Binary is the fairlead binary, and Dir a directory with a short path for its data and logs.
	Binary, Dir string
	Instances   int
	// Seed selects the load. Timing differs between runs, so a seed does not reproduce every result.
	Seed     uint64
	Schedule []Fault
	// Duration is the least time for which the load runs.
	Duration time.Duration
	// CheckMemory enables the memory check, which needs a run of several minutes.
	CheckMemory bool
	// ProfileDir, if set, receives the heap profile of each sample.
	ProfileDir string
	// Logf receives progress messages.
	Logf func(format string, args ...any)
}

// run is a run in progress.
type run struct {
	Config
	cluster   *clustertest.Cluster
	region    *regionsim.Region
	recorders []*recorder
}

// Run starts a region, applies the schedule and checks the results. It returns an error only if the
// region cannot be started or ctx is done; failed checks are in the report.
func Run(ctx context.Context, cfg Config) (*Report, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	setup, cancelSetup := context.WithTimeout(ctx, setupTimeout)
	defer cancelSetup()
	cluster, err := clustertest.Start(setup, clustertest.Config{
		Binary: cfg.Binary, Dir: cfg.Dir,
		Faults: slices.ContainsFunc(cfg.Schedule, func(f Fault) bool { return f.Kind == FailDatabase || f.Kind == HangBucket }),
		// With the default window, replaced revisions would add instances for the first ten minutes.
		ControlFlags: []string{"--rollback-window", "30s"},
	})
	if err != nil {
		return nil, err
	}
	defer cluster.Close()
	region, err := regionsim.Start(setup, cluster, regionsim.Config{
		Size: regionsim.SizeFor(cfg.Instances), Dir: filepath.Join(cfg.Dir, "simulator"), Seed: cfg.Seed, Logf: cfg.Logf,
	})
	if err != nil {
		return nil, err
	}
	defer region.Close()
	viaAPI, err := newAPIRecorder(ctx, cluster, cfg.Seed)
	if err != nil {
		return nil, err
	}
	viaStore, err := newStoreRecorder(ctx, cluster, cfg.Seed)
	if err != nil {
		return nil, err
	}
	r := &run{Config: cfg, cluster: cluster, region: region, recorders: []*recorder{viaAPI, viaStore}}
	found := r.observe(ctx)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	report := found.report(cfg.Dir)
	return report, nil
}

// observe applies the faults under load, and then waits for the region to converge.
func (r *run) observe(ctx context.Context) (found observations) {
	found.memory, found.recoveryErr = r.injectUnderLoad(ctx)
	r.Logf("the faults have ended; waiting for the region to converge")
	start := time.Now()
	ctx, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	found.histories = map[string]history{}
	for _, rec := range r.recorders {
		if err := rec.finish(ctx); err != nil {
			found.addRecoveryError(err)
			rec.history = nil
		}
		found.histories[rec.name] = rec.history
	}
	if err := r.awaitConverged(ctx); err != nil {
		found.addRecoveryError(fmt.Errorf("%w; streams: %v", err, r.region.LastErrors()))
	}
	found.convergence = time.Since(start)
	found.addRecoveryError(r.region.Deploy(ctx, "after-faults", len(regionsim.Zones)))
	found.violations, found.counters = r.region.Violations(), r.region.Counters()
	for _, p := range r.cluster.Processes() {
		found.crashes = append(found.crashes, clustertest.FindCrashes(p.Log)...)
	}
	return found
}

func (r *run) injectUnderLoad(ctx context.Context) (memory memorySamples, err error) {
	// The reference region has 2,500 changes a minute among 60,000 instances.
	r.region.SetChurn(max(60, r.Instances*2500/60_000))
	r.region.SetDeployInterval(deployInterval)
	defer r.region.SetChurn(0)
	defer r.region.SetDeployInterval(0)

	ctx, stop := context.WithCancel(ctx)
	var load sync.WaitGroup
	defer load.Wait()
	defer stop()
	for _, rec := range r.recorders {
		load.Go(func() { rec.run(ctx) })
	}
	sampled := make(chan memorySamples, 1)
	if r.CheckMemory {
		load.Go(func() { sampled <- r.sampleMemory(ctx, r.Duration/memorySampleCount) })
	} else {
		close(sampled)
	}
	load.Go(func() { r.logProgress(ctx) })

	end := time.Now().Add(r.Duration)
	if err = (injector{r.cluster, r.region, r.Logf}).run(ctx, r.Schedule); err == nil {
		retry.Sleep(ctx, time.Until(end))
	}
	stop()
	return <-sampled, err
}

func (r *run) logProgress(ctx context.Context) {
	for retry.Sleep(ctx, time.Minute) {
		c := r.region.Counters()
		r.Logf("so far: %d instance changes, %d deploys, %d view changes delivered; violations: %v", c.Changes, c.Deploys, c.Deliveries, r.region.Violations())
	}
}

// awaitConverged waits until every process is ready, every service's rollout has finished, and every
// subscriber's views match the instances.
func (r *run) awaitConverged(ctx context.Context) error {
	for _, p := range r.cluster.Processes() {
		if err := p.AwaitReady(ctx); err != nil {
			return err
		}
	}
	for err := r.checkRollouts(ctx); err != nil; err = r.checkRollouts(ctx) {
		r.Logf("waiting: %v", err)
		if !retry.Sleep(ctx, 3*time.Second) {
			return err
		}
	}
	return r.region.AwaitConverged(ctx)
}

// checkRollouts returns an error unless every service has completed its latest generation. All simulated
// releases are good, so none may have been rolled back.
func (r *run) checkRollouts(ctx context.Context) error {
	list, err := r.region.Services.ListServices(ctx, &pb.ListServicesRequest{})
	if err != nil {
		return fmt.Errorf("cannot list the services: %w", err)
	}
	for _, s := range list.GetServices() {
		checking := s.GetRollout() == "deploying" && s.GetRolloutPhase() == "Confirming" // a fault can raise a suspicion
		if s.GetRollout() != "complete" && !checking || s.GetObservedGeneration() != s.GetGeneration() {
			return fmt.Errorf("%s has applied generation %d of %d, and its rollout is %s", s.GetService(), s.GetObservedGeneration(), s.GetGeneration(), s.GetRollout())
		}
	}
	return nil
}
