//go:build cloud && xds

package scenario

import (
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	_ "google.golang.org/grpc/xds" // the client that calls xds:///SERVICE

	"github.com/fairlead-platform/fairlead/internal/testutil/netns"
	"github.com/fairlead-platform/fairlead/internal/testutil/testcache"
)

var (
	seedFlag     = flag.Uint64("seed", 0, "the seed of TestScenario; 0 selects a random one")
	durationFlag = flag.Duration("duration", time.Minute, "the time after which TestScenario starts no further round")
	planFlag     = flag.String("plan", "", "a `file` with the plan of TestScenario, instead of a seed")
	shortenFlag  = flag.Duration("shorten", 0, "the time to spend on shortening a plan that fails")
	keepFlag     = flag.Bool("keep", false, "keep the logs of a run that passes")
	binariesFlag = flag.String("binaries", "", "a `directory` with the programs fairlead and app, instead of building them")
)

// runDirEnv passes the directory of a run to the process in its sandbox.
const runDirEnv = "FAIRLEAD_SCENARIO_DIR"

func TestMain(m *testing.M) {
	flag.Parse()
	testcache.Disable()
	if dir := os.Getenv(runDirEnv); dir == "" {
		os.Exit(m.Run())
	} else if err := runInSandbox(dir); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func runInSandbox(dir string) error {
	text, err := os.ReadFile(filepath.Join(dir, "plan.txt"))
	if err != nil {
		return err
	}
	plan, err := ParsePlan(string(text))
	if err != nil {
		return err
	}
	log, err := os.Create(filepath.Join(dir, "timeline.log"))
	if err != nil {
		return err
	}
	defer log.Close()
	return json.NewEncoder(os.Stdout).Encode(Run(Config{
		Binary: filepath.Join(*binariesFlag, "fairlead"), App: filepath.Join(*binariesFlag, "app"),
		Dir: dir, Plan: plan, Duration: *durationFlag, Log: log, Progress: os.Stderr,
	}))
}

// prepare checks what a run needs, and returns the directory of the programs.
func prepare(t *testing.T) (binaries string) {
	t.Helper()
	if os.Getuid() != 0 {
		t.Fatal("scenarios create namespaces, and must run as root: sudo make scenarios")
	}
	for _, program := range []string{"unshare", "ip", "nft", "envoy", "etcd", "kube-apiserver", "kube-controller-manager"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Fatalf("%s is missing: run `make scenarios`, or `scripts/deps.sh scenarios` and extend PATH as CONTRIBUTING.md says", program)
		}
	}
	if *binariesFlag != "" {
		return *binariesFlag
	}
	binaries = t.TempDir()
	if out, err := exec.Command("go", "build", "-o", binaries, "../../../cmd/fairlead", "./app").CombinedOutput(); err != nil {
		t.Fatalf("cannot build the programs: %v\n%s", err, out)
	}
	return binaries
}

// run runs a plan in a sandbox. It keeps the directory with the logs only if a rule is broken.
func run(t *testing.T, binaries string, plan Plan, duration time.Duration) (report Report, dir string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "scenario")
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "plan.txt"), []byte(plan.String()), 0o644)
	}
	if err != nil {
		t.Fatal(err)
	}
	cmd := netns.Sandbox("-binaries", binaries, "-duration", duration.String())
	cmd.Env = append(cmd.Env, runDirEnv+"="+dir, "GRPC_XDS_BOOTSTRAP="+filepath.Join(dir, XDSBootstrapFile), "AWS_EC2_METADATA_DISABLED=true")
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err == nil {
		err = json.Unmarshal(out, &report)
	}
	if err != nil {
		t.Fatalf("the tester failed: %v. The logs are in %s", err, dir)
	}
	if len(report.Violations) == 0 && *keepFlag {
		t.Logf("The logs are in %s", dir)
	} else if len(report.Violations) == 0 {
		os.RemoveAll(dir)
	}
	return report, dir
}

// check runs a plan, and fails the test with a shorter plan if a rule is broken.
func check(t *testing.T, binaries, origin string, plan Plan, duration time.Duration) {
	t.Helper()
	report, dir := run(t, binaries, plan, duration)
	t.Log("Paging:", report.Paging)
	if len(report.Violations) == 0 {
		t.Logf("%s passed: %d rounds and %d requests, of which %d had to succeed. Allowed failures: %v",
			origin, report.Rounds, report.Requests, report.Strict, report.Failures)
		return
	}
	for _, v := range report.Violations {
		t.Error(v)
	}
	if report.Rounds == 0 {
		t.Fatalf("%s failed before its first round. The logs are in %s", origin, dir)
	}
	first, plan := report.Violations[0], plan[:report.Rounds]
	t.Logf("%s failed in round %d. The logs are in %s. These steps of that round concern %s:\n%s",
		origin, report.Rounds, dir, first.Target, plan[len(plan)-1:].Focus(first.Target))
	deadline := time.Now().Add(*shortenFlag)
	shorter := plan.Shorten(first.Target, func(candidate Plan) bool {
		if time.Now().After(deadline) {
			return false
		}
		again, dir := run(t, binaries, candidate, 0)
		os.RemoveAll(dir)
		return slices.ContainsFunc(again.Violations, func(v Violation) bool { return v.Rule == first.Rule && v.Target == first.Target })
	})
	file := filepath.Join(dir, "shortest.txt")
	if err := os.WriteFile(file, []byte(shorter.String()), 0o644); err != nil {
		t.Fatal(err)
	}
	if shorter.String() != plan.String() {
		t.Logf("This shorter plan fails too:\n%s", shorter)
	}
	t.Logf("To repeat the shortest plan that failed, run: make scenarios PLAN=%s", file)
}

func readPlan(t *testing.T, file string) Plan {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	plan, err := ParsePlan(string(text))
	if err != nil {
		t.Fatalf("%s: %v", file, err)
	}
	return plan
}

// TestScenario is what `make scenarios` runs.
func TestScenario(t *testing.T) {
	if *planFlag != "" {
		plan := readPlan(t, *planFlag)
		check(t, prepare(t), *planFlag, plan, 0)
		return
	}
	seed := *seedFlag
	for seed == 0 {
		seed = rand.Uint64N(1e9)
	}
	t.Logf("SEED=%d", seed)
	const shortestRound = 20 * time.Second
	check(t, prepare(t), fmt.Sprint("SEED=", seed), NewPlan(seed, 1+int(*durationFlag/shortestRound)), *durationFlag)
}

// TestSmoke_Scenario runs one fixed round, so that every commit is tested against the same pairs.
func TestSmoke_Scenario(t *testing.T) {
	const file = "testdata/smoke.txt"
	check(t, prepare(t), file, readPlan(t, file), 0)
}
