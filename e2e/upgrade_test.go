//go:build integration || slow

package e2e

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

var recordData = flag.String("record-data", "", "record this version's data as testdata/upgrade/NAME.tar.gz")

// Each archive testdata/upgrade/v*.tar.gz holds the data directory that a release wrote, with keys that were
// made for it. Never change or replace one while upgrades from that release are supported.
func TestUpgrade_LoadsDataOfEarlierReleases(t *testing.T) {
	t.Parallel()
	if *recordData != "" {
		recordRelease(newFixture(t), "testdata/upgrade/"+*recordData+".tar.gz")
	}
	archives, _ := filepath.Glob("testdata/upgrade/v*.tar.gz")
	if len(archives) == 0 {
		t.Fatal("there is no recorded data")
	}
	for _, archive := range archives {
		extract := func(t *testing.T) *fixture {
			w := newFixture(t)
			runTar(t, "-xzf", archive, "--no-same-owner", "-C", w.data)
			return w
		}
		t.Run(filepath.Base(archive)+"/caches", func(t *testing.T) {
			extract(t).checkCaches()
		})
		t.Run(filepath.Base(archive)+"/store", func(t *testing.T) {
			w := extract(t)
			w.up()
			w.checkRecordedAnswers(w.data)
			eventually(t, "the stored revision serves its secret", func() bool {
				_, body, _, _ := w.tryGet("web", "/password")
				return body == backupSecret
			})
			w.must("cluster", "audit", "verify")
			w.must("rollback", "web")
			w.must("job", "run", "report", "--wait")
			w.checkNothingSetAside()
		})
		t.Run(filepath.Base(archive)+"/backup", func(t *testing.T) {
			from, w := extract(t).data, newFixture(t)
			w.must("cluster", "restore", filepath.Join(from, "backup"), "--passphrase-file", filepath.Join(from, "passphrase"), "--confirm")
			w.startControl()
			w.must("queue", "requeue", "mail") // the restore suspended its task, and lastError says so
			w.checkRecordedAnswers(from, "lastError")
		})
	}
}

func (w *fixture) checkCaches() {
	// No control plane runs, so the answers come from the disk.
	w.startRecordedAgent()
	if out := w.must("resolve", "payments", "--agent", filepath.Join(w.data, "agent.sock")).stdout; !strings.Contains(out, recordedEndpoint) {
		w.t.Errorf("the agent lost its view:\n%s", out)
	}
	w.start("gateway", "--name", "gw", "--control", w.api, "--listen", w.gateway, "--host-listen", w.hostListen, "--ops", w.ops).waitFor("gateway is up")
	if code, body, _ := w.get("unknown", "/"); code != http.StatusNotFound { // 503 without a route table
		w.t.Errorf("the gateway lost its routes: %d %s", code, body)
	}
	w.checkNothingSetAside()
}

const recordedEndpoint = "127.0.0.1:9"

// recordRelease stores many kinds of data, and archives them together with the answers to some queries.
// Add to it when a release stores a new kind.
func recordRelease(w *fixture, archive string) {
	write := func(path, content string) string {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			w.t.Fatal(err)
		}
		return path
	}
	source, passphrase := w.t.TempDir(), write(filepath.Join(w.data, "passphrase"), backupSecret)
	write(filepath.Join(source, "index.html"), "hello")
	contract := write(filepath.Join(w.t.TempDir(), "contract.yaml"), "latency: {ratio: 5, floor: 0.1}\n")
	queue := write(filepath.Join(w.t.TempDir(), "queue.yaml"), "{apiVersion: fairlead.dev/v1, kind: Queue, metadata: {name: applied}, spec: {maxTasks: 10}}\n")
	up := w.up()
	for _, line := range []string{
		"secret set password --from-file " + passphrase,
		"deploy web --source " + source + " --secret ./password=password --label team=a -- python3 -m http.server $(PORT)",
		"deploy web --env RELEASE=2 --concurrency 7",
		"set web health=@" + contract,
		"set web disruptionBudget.maxUnavailablePercent=50",
		`set payments endpoints={"address":"` + recordedEndpoint + `","zone":"a"}`,
		"expose payments --host-name pay.example.com",
		"job deploy report --tasks 2 --wait -- true",
		"set queue/mail maxAttempts=3",
		`queue publish mail --payload {"to":"a@example.com"}`,
		"auth add-user ann --role operator --quiet",
		"set service/planned policy.owner=shop",
		"set binding/batch awsRole=arn:aws:iam::123456789012:role/batch caller=batch",
		"set receiver/main owners=shop alertmanager.urls=http://" + recordedEndpoint,
		"set drill-schedule interval=12h",
		"set default-access mode=report",
		"apply --set recorded -f " + queue,
		"cluster audit verify", // seals a segment
	} {
		w.must(strings.Fields(line)...)
	}
	agent := w.startRecordedAgent("--token", w.token("agent"))
	eventually(w.t, "the agent has a view", func() bool {
		return strings.Contains(w.run("resolve", "payments", "--agent", filepath.Join(w.data, "agent.sock")).stdout, recordedEndpoint)
	})
	answers := map[string]json.RawMessage{}
	for _, query := range []string{
		"get web", "get web --settings", "status secret/password", "get payments", "get planned", "queue tasks mail", "get users",
		"get queue/applied", "get bindings", "get receivers", "get drill-schedule", "get default-access",
	} {
		answers[query] = json.RawMessage(w.must(strings.Fields(query + " -o json")...).stdout)
	}
	text, err := json.MarshalIndent(answers, "", " ")
	if err != nil {
		w.t.Fatal(err)
	}
	write(filepath.Join(w.data, "answers.json"), string(text))
	w.must("cluster", "backup", filepath.Join(w.data, "backup"), "--passphrase-file", passphrase)
	for _, p := range []*process{agent, up} {
		p.signal(syscall.SIGTERM)
		if err := p.wait(); err != nil {
			w.t.Fatal(err)
		}
	}
	// The gateway's reserve of disk space is not data, and does not compress.
	runTar(w.t, "-czf", archive, "--sparse", "--exclude=routes-reserve", "-C", w.data, ".")
}

func runTar(t *testing.T, args ...string) {
	t.Helper()
	if out, err := exec.Command("tar", args...).CombinedOutput(); err != nil {
		t.Fatalf("tar %v: %v\n%s", args, err, out)
	}
}

func (w *fixture) startRecordedAgent(flags ...string) *process {
	p := w.start(append([]string{"agent", "--name", "recorded", "--control", w.api, "--ops", porttest.Free(w.t)}, flags...)...)
	p.waitFor("agent is up")
	return p
}

// checkRecordedAnswers repeats the queries that were recorded in dir. It ignores the named fields.
func (w *fixture) checkRecordedAnswers(dir string, ignored ...string) {
	w.t.Helper()
	var answers map[string]any
	text, err := os.ReadFile(filepath.Join(dir, "answers.json"))
	if err = cmp.Or(err, json.Unmarshal(text, &answers)); err != nil || len(answers) == 0 {
		w.t.Fatalf("cannot read the recorded answers: %v", err)
	}
	for query, want := range answers {
		var got any
		if err := json.Unmarshal([]byte(w.must(strings.Fields(query+" -o json")...).stdout), &got); err != nil {
			w.t.Fatal(err)
		}
		checkContains(w.t, query+": ", got, want, slices.Concat(volatileFields, ignored))
	}
}

// volatileFields depend on the gateway's port, the current time, or what the process has observed. Wording may change too.
var volatileFields = []string{"message", "url", "active", "tokens", "activeTokens", "accessUntil", "defaultAccessStatus", "alertReceiverStatus"}

// checkContains compares JSON values, but allows got to have additional fields.
func checkContains(t *testing.T, path string, got, want any, ignored []string) {
	t.Helper()
	switch want := want.(type) {
	case map[string]any:
		object, _ := got.(map[string]any)
		for key := range want {
			if !slices.Contains(ignored, key) {
				checkContains(t, path+"."+key, object[key], want[key], ignored)
			}
		}
	case []any:
		list, _ := got.([]any)
		if len(list) != len(want) {
			t.Errorf("%s = %v, want %v", path, got, want)
			return
		}
		for i := range want {
			checkContains(t, fmt.Sprintf("%s[%d]", path, i), list[i], want[i], ignored)
		}
	default:
		if got != want {
			t.Errorf("%s = %v, want %v", path, got, want)
		}
	}
}

// checkNothingSetAside fails the test if a role renamed a file that it could not read.
func (w *fixture) checkNothingSetAside() {
	filepath.WalkDir(w.data, func(path string, _ fs.DirEntry, _ error) error {
		if regexp.MustCompile(`\.(corrupt|unreadable|newer|damaged|bad)`).MatchString(filepath.Base(path)) {
			w.t.Errorf("a role could not read %s", path)
		}
		return nil
	})
}
