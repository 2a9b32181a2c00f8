package main

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/faultrun"
	"github.com/fairlead-platform/fairlead/internal/testutil/regionsim"
)

const faultMethod = "Real servers run under simulated hosts and clients, and a seeded schedule injects the faults. " +
	"[ADR 0086](../docs/adr/0086-fault-run.md) gives the rules."

// faultSettings holds the flags of the fault run.
type faultSettings struct {
	seed      uint64
	duration  time.Duration
	instances int
}

func (s *faultSettings) defineFlags() {
	flag.Uint64Var(&s.seed, "fault-seed", 0, "fault: seed of the schedule and the load (default random)")
	flag.DurationVar(&s.duration, "fault-duration", 30*time.Minute, "fault: length of the run, which has at least one fault of each kind")
	flag.IntVar(&s.instances, "fault-instances", 6000, "fault: size of the region")
}

// benchFault runs a simulated region through a seeded schedule of faults. It fails, and keeps the
// processes' logs, if a check fails.
func benchFault(ctx context.Context, b *bench) (*section, error) {
	cfg := faultrun.Config{Instances: b.fault.instances, Seed: b.fault.seed, CheckMemory: true, ProfileDir: b.profileDir}
	if cfg.Seed == 0 {
		cfg.Seed = 1 + rand.Uint64N(1_000_000)
	}
	cfg.Schedule, cfg.Duration = faultrun.NewSchedule(cfg.Seed, b.fault.duration), b.fault.duration
	fmt.Printf("seed %d; %s\n", cfg.Seed, regionsim.SizeFor(cfg.Instances))
	for _, f := range cfg.Schedule {
		fmt.Println(f)
		cfg.Duration = max(cfg.Duration, f.At+f.Length)
	}
	cfg.Logf = func(format string, args ...any) {
		fmt.Println(time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...))
	}
	var err error
	if cfg.Binary, err = b.buildFairlead(ctx); err != nil {
		return nil, err
	}
	if cfg.Dir, err = os.MkdirTemp("", "fairlead-faults"); err != nil {
		return nil, err
	}
	report, err := faultrun.Run(ctx, cfg)
	if err == nil && report.Err() != nil {
		fmt.Print(faultSection(cfg, report).markdown())
		err = report.Err()
	}
	if err != nil {
		return nil, fmt.Errorf("%w\nthe seed was %d, and the logs are in %s", err, cfg.Seed, cfg.Dir)
	}
	s := faultSection(cfg, report)
	s.flags = fmt.Sprintf("-fault-seed %d -fault-duration %s -fault-instances %d", cfg.Seed, b.fault.duration, cfg.Instances)
	return s, os.RemoveAll(cfg.Dir)
}

func faultSection(cfg faultrun.Config, report *faultrun.Report) *section {
	checks := table{head: []string{"rule", "examined", "held"}}
	for _, c := range report.Checks {
		checks.addRow(c.Rule, c.Evidence, formatMet(len(c.Problems) == 0))
	}
	faults := table{head: []string{"fault", "count", "total length"}}
	for _, kind := range faultrun.Kinds {
		count, total := 0, time.Duration(0)
		for _, f := range cfg.Schedule {
			if f.Kind == kind {
				count, total = count+1, total+f.Length
			}
		}
		faults.addRow(string(kind), fmt.Sprint(count), total.Round(time.Second).String())
	}
	memory := table{head: []string{"first third → last third", "live heap (MiB)", "resident (MiB)", "goroutines", "live heap in each sixth (MiB)"}}
	change := func(early, late float64) string { return fmt.Sprintf("%.0f → %.0f", early, late) }
	for _, m := range report.Memory {
		var heaps []string
		for _, heap := range m.Heaps {
			heaps = append(heaps, fmt.Sprintf("%.0f", heap/(1<<20)))
		}
		memory.addRow(m.Role, change(m.Early.Heap/(1<<20), m.Late.Heap/(1<<20)),
			change(m.Early.Resident/(1<<20), m.Late.Resident/(1<<20)), change(m.Early.Goroutines, m.Late.Goroutines), strings.Join(heaps, ", "))
	}
	return &section{tables: []table{checks, faults, memory}, notes: []string{faultMethod, fmt.Sprintf(
		"Seed %d, for %s, with %s. There were %d instance changes and %d finished deploys; %d more deploys returned an error.",
		cfg.Seed, cfg.Duration.Round(time.Second), regionsim.SizeFor(cfg.Instances), report.Load.Changes, report.Load.Deploys, report.Load.FailedDeploys)}}
}
