// Command bench measures Fairlead against its performance targets and comparable software. Absolute
// numbers depend on the machine, so compare ratios within one run.
//
//	make bench [BASE=COMMIT] BENCH='[-quick] [-write] [NAME]...'
//
// It runs the load generators, peers and container tools from PATH (see scripts/deps.sh) and builds
// everything else in a temporary directory. With -write, it updates the measured sections of RESULTS.md. With
// BASE, it measures that commit and the working tree in turn, and prints their ratios.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// benchmark is a named measurement that produces one section of the report.
type benchmark struct {
	name        string
	description string
	run         func(context.Context, *bench) (*section, error)
}

// benchmarks is in the order of RESULTS.md.
var benchmarks = []benchmark{
	{"region", "a whole region of real servers and simulated clients", benchRegion},
	{"regionpeer", "a region's discovery compared with Consul", benchRegionPeer},
	{"fault", "a region under faults", benchFault},
	{"soak", "consecutive deploys while processes are killed", benchSoak},
	{"platforms", "deploys and failures compared with Nomad and Consul, and with Kubernetes", benchPlatforms},
	{"badreleases", "what users see of bad releases, and how soon each is undone", benchBadReleases},
	{"gateway", "gateway compared with Envoy, HAProxy, Caddy and Traefik", benchGateway},
	{"names", "calls by name compared with Envoy and HAProxy", benchNames},
	{"network", "traffic into, between and out of instances", benchNetwork},
	{"h2spec", "HTTP/2 conformance compared with Caddy", benchH2spec},
	{"brownout", "avoidance of slow and failing instances compared with Envoy and HAProxy", benchBrownout},
	{"badpod", "a bad pod with one Envoy in each zone", benchBadPod},
	{"outliers", "detecting failing instances, in simulation", benchOutliers},
	{"blackhole", "removal of a black-holed static endpoint from every client", benchBlackHole},
	{"deploy", "deploy time for a program that starts instantly", benchDeploy},
	{"image", "deploy time for a cached container image", benchImage},
	{"application", "a one-line change to Wagtail, and a shell in it", benchApplication},
	{"density", "CPU and memory cost of many instances", benchDensity},
	{"reconcile", "one reconcile pass over unchanged services", benchReconcile},
	{"up", "startup time and idle memory", benchUp},
	{"rollback", "rollback latency to a warm revision", benchRollback},
	{"canary", "misses and false alarms of canary analysis on simulated traffic", benchCanary},
	{"releases", "canaries of good and bad releases on real processes", benchReleases},
	{"revoke", "time from revoking a token to its closed streams", benchRevoke},
	{"largerun", "acceptance time and memory of a run of a million tasks", benchLargeRun},
	{"autoscale", "a step from 0 to 200 concurrent requests", benchAutoscale},
	{"wake", "first request to a service that is scaled to zero", benchWake},
	{"routes", "one route change among 50 and among 5,000", benchRoutes},
	{"rules", "gateway throughput with 1,000 routing rules, and a change among 5,000", benchRules},
	{"kuberoutes", "an edit of one HTTPRoute among 5,000 in Kubernetes", benchKubeRoutes},
	{"routehealth", "one failing route on two of six instances, compared with Envoy and HAProxy", benchRouteHealth},
	{"heal", "recovery from a corrupt route table", benchRouteRepair},
	{"crashpoints", "crash-point test throughput", benchCrashpoints},
	{"relay", "relay memory per subscriber", benchRelayMemory},
	{"evaluate", "health evaluation and view assembly at regional scale", benchEvaluate},
	{"tick", "CPU time of one whole discovery tick", benchTick},
	{"pick", "resolver pick latency with 3,000 endpoints", benchResolverPick},
	{"coldstart", "resolver startup from persisted views", benchResolverColdStart},
	{"views", "view fan-out compared with go-control-plane's delta EDS", benchViews},
	{"dns", "DNS throughput compared with CoreDNS", benchDNS},
	{"consul", "1,000 blocking queries compared with Consul", benchConsul},
	{"agent", "memory and CPU of an agent at regional scale", benchAgent},
	{"xds", "withdrawal latency to Envoy through a relay and an agent", benchXDS},
	{"regions", "evacuation, replication and the signal between two regions", benchRegions},
	{"kubewithdraw", "an EndpointSlice change to a client's acknowledgement", benchKubeWithdrawal},
	{"kubesync", "initial sync of a Kubernetes cluster compared with an informer", benchKubeSync},
	{"runtime", "deploys and waking on a Kubernetes node, compared with Kubernetes alone", benchRuntime},
	{"runtimepods", "API writes, memory and CPU of a Kubernetes runtime with 1,000 pods", benchRuntimePods},
	{"queue", "durable no-op tasks per second compared with River", benchQueue},
	{"audit", "cost of authorization and audit records for a mutation", benchAudit},
	{"commits", "store commit throughput", benchStoreCommits},
	{"logs", "searching 1 GiB compared with grep", benchLogSearch},
	{"backup", "backing up and exporting a database's volume, compared with restic and tar", benchBackup},
	{"firstrun", "from a fresh clone to the demo", benchFirstRun},
}

// longRuns take half an hour each, so they run only if they are named or all of RESULTS.md is written.
var longRuns = []string{"fault", "soak"}

// bench contains the settings shared by all benchmarks.
type bench struct {
	*subject
	dir            string        // temporary directory of one run of one benchmark
	tools          string        // directory for the benchmarks' own programs, which is removed on exit
	quick          bool          // take fewer and shorter samples
	runs           int           // repetitions of each measurement
	sampleDuration time.Duration // length of each load run

	profileDir string // empty to save no profiles

	protocols, proxies []string     // of the gateway benchmark
	rows               []string     // of the badreleases benchmark
	regionSizes        []regionSize // of the region benchmark
	fault              faultSettings
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	b := &bench{subject: &subject{name: "working tree", source: ".."}}
	quick := flag.Bool("quick", false, "take fewer and shorter samples")
	write := flag.Bool("write", false, "replace the measured sections of RESULTS.md")
	base := flag.String("base", "", "measure this `commit` and the working tree in turn, once in each of -runs rounds, and print ratios")
	baseBinary := flag.String("base-fairlead", "", "with -base, measure this `binary` instead of building the commit's")
	flag.IntVar(&b.runs, "runs", 0, "runs per measurement (default 5, 3 with -quick)")
	flag.DurationVar(&b.sampleDuration, "sample", 0, "duration of each load sample, in whole seconds (default 2s, 1s with -quick)")
	flag.StringVar(&b.fairlead, "fairlead", "", "measure this `binary` instead of building one")
	flag.StringVar(&b.profileDir, "profile", "", "agent, fault, gateway, kuberoutes, region, rules: save Fairlead's profiles in `DIR`")
	sizesFlag(&b.regionSizes)
	b.fault.defineFlags()
	subsetFlag(&b.protocols, "gateway", "protocols", "http1", "http2", "grpc", "download", "upload", "paced")
	subsetFlag(&b.proxies, "gateway", "proxies", "fairlead", "envoy", "haproxy", "caddy", "traefik")
	subsetFlag(&b.rows, "badreleases", "rows", badReleaseRows()...)
	flag.Usage = usage
	flag.Parse()
	b.quick = *quick
	b.setDefaults()
	if *base != "" && *write {
		return errors.New("cannot write RESULTS.md from a comparison; omit -write or BASE")
	}
	if *base == "" && *baseBinary != "" {
		return errors.New("-base-fairlead needs BASE, the commit from which the binary was built")
	}
	chosen, err := chooseBenchmarks(flag.Args(), *base != "", *write)
	if err != nil {
		return err
	}
	if b.tools, err = makeReadableDir("fairlead-bench"); err != nil {
		return err
	}
	defer os.RemoveAll(b.tools)
	b.programs = b.tools
	if *base == "" {
		return b.measureAll(ctx, chosen, *write)
	}
	earlier, err := checkOut(ctx, b.source, *base, filepath.Join(b.tools, "base"))
	if err != nil {
		return err
	}
	earlier.fairlead = *baseBinary
	return runEach(ctx, chosen, func(one benchmark) (*section, error) { return b.compare(ctx, one, earlier) })
}

// makeReadableDir creates a temporary directory that hosts and instances of other users can read.
func makeReadableDir(prefix string) (string, error) {
	dir, err := os.MkdirTemp("", prefix)
	if err != nil {
		return "", err
	}
	return dir, os.Chmod(dir, 0o755)
}

// subsetFlag defines a flag of one benchmark that selects some of the choices, by default all.
func subsetFlag(selected *[]string, benchmark, name string, choices ...string) {
	*selected = choices
	help := benchmark + ": comma-separated `list` from " + strings.Join(choices, ",") + " (default all)"
	flag.Func(name, help, func(list string) error {
		*selected = strings.Split(list, ",")
		for _, s := range *selected {
			if !slices.Contains(choices, s) {
				return fmt.Errorf("unknown name %q", s)
			}
		}
		return nil
	})
}

func (b *bench) setDefaults() {
	if b.runs <= 0 {
		b.runs = 5
		if b.quick {
			b.runs = 3
		}
	}
	b.sampleDuration = b.sampleDuration.Round(time.Second)
	if b.sampleDuration <= 0 {
		b.sampleDuration = 2 * time.Second
		if b.quick {
			b.sampleDuration = time.Second
		}
	}
}

// runEach prints the report of each benchmark, continuing after failures.
func runEach(ctx context.Context, chosen []benchmark, run func(benchmark) (*section, error)) error {
	fmt.Println(thisMachine())
	var failed []string
	for _, one := range chosen {
		fmt.Printf("\n== %s: %s\n", one.name, one.description)
		s, err := run(one)
		if s != nil {
			fmt.Print(s.markdown())
		}
		if ctx.Err() != nil {
			return errors.New("interrupted")
		}
		if err != nil {
			fmt.Fprintf(os.Stderr, "%s: %v\n", one.name, err)
			failed = append(failed, one.name)
		}
	}
	if len(failed) > 0 {
		return fmt.Errorf("benchmarks failed: %s", strings.Join(failed, ", "))
	}
	return nil
}

// measureAll runs the chosen benchmarks on the working tree. saveResults updates RESULTS.md.
func (b *bench) measureAll(ctx context.Context, chosen []benchmark, saveResults bool) error {
	at := describeCommit() // before -write modifies the tree
	return runEach(ctx, chosen, func(one benchmark) (*section, error) {
		s, err := b.measure(ctx, one)
		if err != nil || !saveResults {
			return s, err
		}
		command := b.commandToReproduce(strings.TrimSpace(s.flags + " " + one.name))
		return s, writeSection("RESULTS.md", one.name, fmt.Sprintf("`%s` at %s; %s.", command, at, thisMachine()), s)
	})
}

// measure runs a benchmark in a new directory.
func (b *bench) measure(ctx context.Context, one benchmark) (_ *section, err error) {
	own := *b
	if own.dir, err = makeReadableDir("fairlead-run"); err != nil {
		return nil, err
	}
	defer os.RemoveAll(own.dir)
	s, err := one.run(ctx, &own)
	if err != nil {
		return nil, err
	}
	return s, nil
}

func (b *bench) commandToReproduce(name string) string {
	c := "-write"
	if b.quick {
		c += " -quick"
	}
	return fmt.Sprintf("make bench BENCH='%s -runs %d -sample %s %s'", c, b.runs, b.sampleDuration, name)
}

// chooseBenchmarks returns the named benchmarks, or else the default ones.
func chooseBenchmarks(names []string, comparing, writing bool) (chosen []benchmark, _ error) {
	switch {
	case comparing && slices.Contains(names, whollyLinked):
		return nil, fmt.Errorf("cannot compare %s, which runs only the working tree's code; run it in a checkout of each commit", whollyLinked)
	case len(names) > 0:
	case comparing:
		names = comparedByDefault
	case writing:
		return benchmarks, nil
	default:
		return slices.DeleteFunc(slices.Clone(benchmarks), func(one benchmark) bool { return slices.Contains(longRuns, one.name) }), nil
	}
	for _, name := range names {
		i := slices.IndexFunc(benchmarks, func(one benchmark) bool { return one.name == name })
		if i < 0 {
			return nil, fmt.Errorf("unknown benchmark %q; run with -h to list them", name)
		}
		chosen = append(chosen, benchmarks[i])
	}
	return chosen, nil
}

func usage() {
	fmt.Fprintln(os.Stderr, "usage: go run . [FLAGS] [NAME]...")
	fmt.Fprintf(os.Stderr, "Without names: all except %s. With -write: all. With -base: %s.\n",
		strings.Join(longRuns, " and "), strings.Join(comparedByDefault, ", "))
	for _, one := range benchmarks {
		fmt.Fprintf(os.Stderr, "  %-12s %s\n", one.name, one.description)
	}
	flag.PrintDefaults()
}
