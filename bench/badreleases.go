package main

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	sim "github.com/fairlead-platform/fairlead/internal/testutil/canarysim"
	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
)

// badRelease is a release of command storefront, and the load that it meets.
type badRelease struct {
	id, name string
	fault    string
	flags    []string // of its deploy
	rate     int      // visits a second
	// Every nth visit is for the page that the release affects. The others are for the home page.
	nth    int
	page   func(*visit, context.Context)
	caller bool          // visitors reach the service through another one
	window time.Duration // how long it is observed, unless it is undone sooner

	target string
	met    func(releaseResult) bool
}

// The query keeps a gateway from rehearsing the path, so that visitors are the first to meet the fault.
const cartPath = "/cart?item=1"

// quietRate is that of a site with few visitors.
const quietRate = 2

// aboutTwenty is the most requests that count as about 20.
const aboutTwenty = 25

var badReleases = []badRelease{
	{
		id: "everything", name: "answers 500 to everything", fault: "everything",
		rate: platformRate, nth: 1, page: get("/"), window: 30 * time.Second,
		target: "no failure", met: releaseResult.unnoticed,
	},
	{
		id: "get", name: "breaks GETs of one path", fault: "cart",
		rate: 100, nth: 4, page: get(cartPath), window: 30 * time.Second,
		target: "no failure; undone within 2 s",
		met:    func(r releaseResult) bool { return r.unnoticed() && r.undoneAfter <= 2*time.Second },
	},
	{
		id: "post", name: "breaks POSTs of one path", fault: "cart",
		rate: 100, nth: 4, page: (*visit).postCart, window: 30 * time.Second,
		target: "≤ 10 failures; none sent twice",
		met:    func(r releaseResult) bool { return r.undone && r.failed <= 10 && r.repeated == 0 },
	},
	{
		id: "quiet", name: "breaks one path of a quiet site", fault: "cart",
		rate: quietRate, nth: 4, page: get(cartPath), window: 3 * time.Minute,
		target: "no failure; undone within about 20 requests", met: releaseResult.undoneQuietly,
	},
	{
		id: "hang", name: "hangs on one path of a quiet site", fault: "hang",
		rate: quietRate, nth: 4, page: get(cartPath), window: 3 * time.Minute,
		target: "no failure; undone within about 20 requests", met: releaseResult.undoneQuietly,
	},
	{
		id: "caller", name: "answers 200, but breaks its caller", fault: "renamed",
		rate: 100, nth: 1, page: get("/checkout"), caller: true, window: time.Minute,
		target: "undone within 30 s, and the caller named",
		met: func(r releaseResult) bool {
			return r.undone && r.undoneAfter <= 30*time.Second && strings.Contains(r.reason, "its caller "+r.entry)
		},
	},
	{
		id: "assets", name: "changes its hashed assets, as a canary at 50%", flags: []string{"--canary", "50"},
		rate: 50, nth: 1, page: (*visit).getPageAndAsset, window: 20 * time.Second,
		target: "no failure",
		met:    func(r releaseResult) bool { return !r.undone && r.failed == 0 && r.affected > 0 },
	},
}

// These rows are measured in ways of their own.
const healthyRow, peersRow = "healthy", "peers"

func badReleaseRows() (ids []string) {
	for _, r := range badReleases {
		ids = append(ids, r.id)
	}
	return append(ids, healthyRow, peersRow)
}

func (r releaseResult) unnoticed() bool { return r.undone && r.failed == 0 }

func (r releaseResult) undoneQuietly() bool { return r.unnoticed() && r.affected <= aboutTwenty }

// benchBadReleases counts what users see of releases with various faults, and how soon each is undone.
func benchBadReleases(ctx context.Context, b *bench) (*section, error) {
	peers := func(k *kubeCluster) (*section, error) { return b.badReleaseOnPeers(ctx, k) }
	if netns.Inside() {
		return b.inNamespace(ctx, "badreleases", peers)
	}
	s := &section{notes: []string{badReleasesMethod(b.badReleaseRuns())}}
	var err error
	if s.tables, err = b.badReleasesOnFairlead(ctx); err != nil || !slices.Contains(b.rows, peersRow) {
		return s, err
	}
	onPeers, err := b.inNamespace(ctx, "badreleases", peers)
	if err != nil {
		return nil, err
	}
	s.tables, s.notes = append(s.tables, onPeers.tables...), append(s.notes, onPeers.notes...)
	return s, nil
}

func (b *bench) badReleaseRuns() int {
	if b.quick {
		return 1
	}
	return min(b.runs, 3)
}

// badReleasesOnFairlead measures the rows at once. Each run has a service of its own.
func (b *bench) badReleasesOnFairlead(ctx context.Context) (tables []table, err error) {
	s := &shop{transport: &http.Transport{MaxIdleConnsPerHost: 256}}
	if s.program, err = b.build(ctx, ".", "./storefront", "-tags=netgo"); err != nil {
		return nil, err
	}
	if s.cluster, err = b.startCluster(ctx, "--drain", "1s"); err != nil { // or requests that hang would delay its exit
		return nil, err
	}
	defer s.close()
	rows := slices.DeleteFunc(slices.Clone(badReleases), func(r badRelease) bool { return !slices.Contains(b.rows, r.id) })
	results := make([][]releaseResult, len(rows))
	running, runCtx := errgroup.WithContext(ctx)
	for i, row := range rows {
		results[i] = make([]releaseResult, b.badReleaseRuns())
		running.Go(func() error { return s.repeat(runCtx, row, results[i]) })
		sleep(runCtx, deployGap)
	}
	if err := running.Wait(); err != nil {
		return nil, err
	}
	if len(rows) > 0 {
		tables = append(tables, badReleasesTable(rows, results))
	}
	if !slices.Contains(b.rows, healthyRow) {
		return tables, nil
	}
	healthy, err := s.healthyReleases(ctx, 4*b.badReleaseRuns())
	return append(tables, healthy), err
}

// deployGap keeps the deploys of different runs from competing for the CPUs.
const deployGap = 2 * time.Second

// repeat makes a run for each of the results. Only those of a quiet site, which take long and cost little, overlap.
func (s *shop) repeat(ctx context.Context, row badRelease, results []releaseResult) error {
	running, ctx := errgroup.WithContext(ctx)
	if row.rate > quietRate {
		running.SetLimit(1)
	}
	for run := range results {
		running.Go(func() (err error) {
			results[run], err = s.observe(ctx, row, fmt.Sprint(row.id, "-", run))
			return err
		})
		sleep(ctx, deployGap)
	}
	return running.Wait()
}

func badReleasesTable(rows []badRelease, results [][]releaseResult) table {
	t := table{head: []string{
		"release", "visits/s", "failed", "sent twice", "visits to the path until it lost them", "undone after", "target", "runs that met it",
	}}
	for i, row := range rows {
		cell := func(format string, value func(releaseResult) float64) string {
			var values []float64
			for _, r := range results[i] {
				values = append(values, value(r))
			}
			return formatSpread(values, format)
		}
		affected := cell("%.0f", func(r releaseResult) float64 { return float64(r.affected) })
		undoneAfter := cell("%.1f s", func(r releaseResult) float64 { return r.undoneAfter.Seconds() })
		switch undone := countResults(results[i], func(r releaseResult) bool { return r.undone }); {
		case undone == 0:
			affected, undoneAfter = "", "it stays"
		case undone < len(results[i]):
			undoneAfter = fmt.Sprintf("only in %d runs", undone)
		case !slices.ContainsFunc(results[i], func(r releaseResult) bool { return !r.refused }):
			undoneAfter = "its rehearsal"
		}
		met := fmt.Sprintf("%d of %d", countResults(results[i], row.met), len(results[i]))
		if countResults(results[i], row.met) < len(results[i]) {
			met = "**" + met + "**"
		}
		t.addRow(row.name, fmt.Sprint(row.rate), cell("%.0f", func(r releaseResult) float64 { return float64(r.failed) }),
			cell("%.0f", func(r releaseResult) float64 { return float64(r.repeated) }), affected, undoneAfter, row.target, met)
	}
	return t
}

func countResults(results []releaseResult, match func(releaseResult) bool) (n int) {
	for _, r := range results {
		if match(r) {
			n++
		}
	}
	return n
}

// healthyReleases counts false alarms. Real releases are too few to show a rate of 1 in 1,000, so it simulates more.
func (s *shop) healthyReleases(ctx context.Context, n int) (table, error) {
	const simulated = 3000
	row := badRelease{fault: "flaky", rate: 20, nth: 4, page: (*visit).postCart, window: 30 * time.Second}
	results := make([]releaseResult, n)
	running, ctx := errgroup.WithContext(ctx)
	for i := range results {
		running.Go(func() (err error) {
			results[i], err = s.observe(ctx, row, fmt.Sprint("healthy-", i))
			return err
		})
		sleep(ctx, deployGap)
	}
	if err := running.Wait(); err != nil {
		return table{}, err
	}
	t := table{head: []string{"healthy release", "rolled back", "target", "met"}}
	undone := countResults(results, func(r releaseResult) bool { return r.undone })
	t.addResult("real, for 30 s: both revisions fail 5% of 20 requests/s, a quarter of them POSTs", fmt.Sprintf("%d of %d", undone, n), "none", undone == 0)
	undone = len(sim.Repeat(sim.Deploy, sim.Scenario{Rate: 20, BaselineErrors: 0.001}, firstCanarySeed, simulated).RolledBack())
	t.addResult("simulated as in `canary`, for 10 minutes at 20 requests/s, judged by rates", fmt.Sprintf("%d of %d", undone, simulated), "< 1 in 1,000", 1000*undone < simulated)
	return t, nil
}

// badReleaseOnPeers deploys a release that answers 500 to everything on the peers of the platforms benchmark.
func (b *bench) badReleaseOnPeers(ctx context.Context, k *kubeCluster) (*section, error) {
	in := incident{name: badReleases[0].name, window: badReleases[0].window, cause: deployFaulty("errors")}
	app, err := b.build(ctx, ".", "./webapp", "-tags=netgo")
	if err != nil {
		return nil, err
	}
	var peers []*platform
	for _, start := range []platformStarter{b.startNomadPlatform, b.startKubernetesPlatform} {
		p, err := startPlatform(ctx, k, app, start)
		if err != nil {
			return nil, err
		}
		peers = append(peers, p)
	}
	var running errgroup.Group
	for _, p := range peers {
		running.Go(func() error { return p.observe(ctx, in) })
	}
	if err := running.Wait(); err != nil {
		return nil, err
	}
	t := table{head: []string{"a release that " + in.name, "failed", "undone after"}}
	for _, p := range peers {
		o := p.observations[in.name][0]
		undoneAfter := fmt.Sprintf("%.1f s", o.last(func(r appResponse) bool { return r.failed }))
		t.addRow(p.name, fmt.Sprintf("%.0f of %d", o.failed(), len(o.responses)), strings.Replace(undoneAfter, "+Inf s", "it stays", 1))
	}
	return &section{tables: []table{t}, notes: []string{fmt.Sprintf(
		"The peers are set up as in `platforms`, and get %d requests/s for %s from the start of one deploy. The release passes their health checks. "+
			"Neither judges a release by its responses; Argo Rollouts or Flagger would, and is not installed.", platformRate, in.window)}}, nil
}

func badReleasesMethod(runs int) string {
	return fmt.Sprintf("Each run is a service of two instances on one `fairlead up`, with default settings. Figures are the median and range of %d runs, "+
		"and the rows of the first table run at once. The load is open-loop, without retries by the client. A visit fails unless its requests get 200 within %s. "+
		"Where one path is broken, it gets a quarter of the visits, with a query, so that no rehearsal can find the fault. "+
		"\"Sent twice\" counts the POSTs that instances logged more than once. Times run from the first visit that reached the release until "+
		"the control plane had recorded its rollback; a gateway's breaker takes its traffic sooner. \"About 20\" is met by up to %d. "+
		"To measure some rows, add for example `-rows get,post`; only `peers` needs root.", runs, platformTimeout, aboutTwenty)
}
