// Package conformance runs the HTTPRoute and GRPCRoute cases of Gateway API's conformance suite against the gateway
// and Envoy. It is a module of its own, so that Fairlead does not depend on the suite. Run `make conformance`.
package conformance

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/gateway-api/conformance/tests"
	"sigs.k8s.io/gateway-api/conformance/utils/config"
	"sigs.k8s.io/gateway-api/conformance/utils/kubernetes"
	"sigs.k8s.io/gateway-api/conformance/utils/roundtripper"
	"sigs.k8s.io/gateway-api/conformance/utils/suite"
	"sigs.k8s.io/gateway-api/conformance/utils/websocket"
	"sigs.k8s.io/gateway-api/pkg/features"
)

const (
	page      = "../../../docs/reference/compatibility.md"
	updateEnv = "FAIRLEAD_TEST_UPDATE"
	echoEnv   = "FAIRLEAD_TEST_ECHO" // the path of the suite's back end
)

// exception is a reason why some cases cannot pass.
type exception struct {
	result string
	// refusedField, if set, must be in the error with which Fairlead refuses the cases' routes.
	refusedField string
	cases        []string
}

var exceptions = []exception{
	{"Unsupported: `apply` refuses the filter", "filters", []string{"CORS"}},
	{"Differs: `apply` refuses the route, instead of serving 500", "backendRefs", []string{
		"InvalidBackendRefUnknownKind", "InvalidNonExistentBackendRef",
	}},
	{"Not applicable: namespaces grant no access", "", []string{
		"InvalidCrossNamespaceBackendRef", "InvalidCrossNamespaceParentRef", "InvalidReferenceGrant",
		"PartiallyInvalidViaInvalidReferenceGrant", "ReferenceGrant",
	}},
	{"Not applicable: Kubernetes statuses and EndpointSlices", "", []string{
		"DisallowedKind", "InvalidParentRefNotMatchingListenerPort", "InvalidParentRefNotMatchingSectionName",
		"InvalidParentRefSectionNameNotMatchingPort", "ObservedGenerationBump", "ServiceTypes",
	}},
	{"Unsupported: listeners have no host names, and routes cannot select their ports", "", []string{
		"HTTPSListenerDetectMisdirectedRequests", "ListenerPortMatching",
	}},
}

// TestMain runs the tests again in private namespaces. There they can use ports 80 and 443, nobody else can reach the
// back ends, which listen on every address, and no process outlives them.
func TestMain(m *testing.M) {
	if os.Getenv(echoEnv) != "" {
		os.Exit(m.Run())
	}
	build := exec.Command("go", "tool", "-n", "echo-basic")
	build.Stderr = os.Stderr
	echo, err := build.Output()
	if err == nil {
		cmd := exec.Command("unshare", append([]string{
			"--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child", "sh", "-c", `ip link set lo up && "$@"; exit`, "sh",
		}, os.Args...)...)
		cmd.Env = append(os.Environ(), echoEnv+"="+strings.TrimSpace(string(echo)))
		cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = os.Stdout, os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		err = cmd.Run()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func TestConformance(t *testing.T) {
	certificate := kubernetes.MustCreateSelfSignedCertSecret(t, suite.InfrastructureNamespace, "tls-validity-checks-certificate", []string{"*.org"})
	var running errgroup.Group // with t.Parallel, every cluster would start before any case's parallel subtests
	running.SetLimit(2 * runtime.NumCPU())
	rows := map[row][]string{}
	for _, test := range tests.ConformanceTests {
		name, isHTTP := strings.CutPrefix(test.ShortName, "HTTPRoute")
		if !isHTTP && !strings.HasPrefix(name, "GRPC") {
			continue
		}
		e := exception{result: "Pass"}
		if i := slices.IndexFunc(exceptions, func(e exception) bool { return slices.Contains(e.cases, name) }); i >= 0 {
			e = exceptions[i]
		}
		r := row{e.result, levelOf(test)}
		rows[r] = append(rows[r], name)
		if e.cases != nil && e.refusedField == "" {
			continue
		}
		for _, p := range []proxy{gateway, envoy} {
			running.Go(func() error {
				t.Run(name+"/"+string(p), func(t *testing.T) { runCase(t, p, test, certificate, e.refusedField) })
				return nil
			})
		}
	}
	running.Wait()
	if !t.Failed() && !strings.Contains(flag.Lookup("test.run").Value.String(), "/") {
		checkPage(t, rows)
	}
}

func runCase(t *testing.T, p proxy, test suite.ConformanceTest, certificate *corev1.Secret, refusedField string) {
	backends := &backends{t: t, logs: map[string]string{}}
	client, err := reconcile(t, p, test.Manifests, certificate, backends)
	if refusedField != "" {
		if err == nil || !strings.Contains(err.Error(), refusedField) {
			t.Errorf("got %v, want an error about %s", err, refusedField)
		}
		return
	}
	if err != nil {
		t.Fatal(err)
	}
	timeouts := config.DefaultTimeoutConfig()
	s := &suite.ConformanceTestSuite{
		Client: client, Clientset: backends.serveLogs(), ControllerName: controllerName, TimeoutConfig: timeouts,
		RoundTripper: &roundtripper.DefaultRoundTripper{TimeoutConfig: timeouts}, WebSocketDialer: &websocket.DefaultDialer{},
	}
	// In the first run, a request could get the 404 that it expects only because the routes have not arrived.
	for _, run := range []string{"first", "again"} {
		if !t.Run(run, func(t *testing.T) { test.Test(t, s) }) {
			return
		}
	}
}

// row is the key of a row in the page's table.
type row struct{ result, level string }

func levelOf(test suite.ConformanceTest) string {
	core := []features.FeatureName{
		features.SupportGateway, features.SupportHTTPRoute, features.SupportGRPCRoute, features.SupportReferenceGrant,
	}
	if slices.ContainsFunc(test.Features, func(f features.FeatureName) bool { return !slices.Contains(core, f) }) {
		return "Extended"
	}
	return "Core"
}

// checkPage compares the table that ends the page with the results.
func checkPage(t *testing.T, rows map[row][]string) {
	const header = "| Gateway and Envoy | Level | Cases |\n|---|---|---|\n"
	old, err := os.ReadFile(page)
	check(t, err)
	text, _, _ := strings.Cut(string(old), header)
	text += header
	rank := func(r row) int {
		return slices.IndexFunc(exceptions, func(e exception) bool { return e.result == r.result })
	}
	for _, r := range slices.SortedFunc(maps.Keys(rows), func(a, b row) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a.level, b.level))
	}) {
		text += fmt.Sprintf("| %s | %s | %s |\n", r.result, r.level, strings.Join(slices.Sorted(slices.Values(rows[r])), ", "))
	}
	if os.Getenv(updateEnv) != "" {
		check(t, os.WriteFile(page, []byte(text), 0o644))
	} else if text != string(old) {
		t.Errorf("%s is out of date; run this test with %s=1", page, updateEnv)
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
