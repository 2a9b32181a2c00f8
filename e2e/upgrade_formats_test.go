//go:build integration || slow

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/dataformat"
	"github.com/fairlead-platform/fairlead/internal/store/postgres/postgrestest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// recording is the data that testdata/upgrade/record.sh made with the release of a format.
type recording struct {
	*fixture
	format int
}

func extractRecording(t *testing.T, format int, variant string) recording {
	r := recording{newFixture(t), format}
	runTar(t, "-xzf", fmt.Sprintf("testdata/upgrade/format-%d-%s.tar.gz", format, variant), "--no-same-owner", "-C", r.data)
	return r
}

func TestUpgrade_EveryFormatOpens(t *testing.T) {
	t.Parallel()
	for format := 1; format <= dataformat.Version; format++ {
		t.Run(fmt.Sprintf("%d/sqlite", format), func(t *testing.T) {
			t.Parallel()
			r := extractRecording(t, format, "sqlite")
			up := r.up("--min-ready", "100ms")
			r.checkReport(up, "the store", "control", "gateway/gw", "host/host-default", "prober/prober-default")
			r.checkSettings()
			r.checkWorkloads()
			r.checkOtherRoles()
			r.checkNothingSetAside()
		})
		t.Run(fmt.Sprintf("%d/postgres", format), func(t *testing.T) {
			t.Parallel()
			r, server := extractRecording(t, format, "postgres"), postgrestest.Start(t)
			load := server.Command("psql", "--set", "ON_ERROR_STOP=1", server.URL)
			load.Stdin = strings.NewReader(r.readFile("store.sql"))
			if out, err := load.CombinedOutput(); err != nil {
				t.Fatalf("cannot load the dump: %v\n%s", err, out)
			}
			control := r.start("control", "--api", r.api, "--ops", r.ops, "--store", server.URL)
			control.waitFor("this replica is now the leader")
			r.checkReport(control, "the store", "control")
			r.checkSettings()
		})
		if format == 1 { // it had no backups
			continue
		}
		t.Run(fmt.Sprintf("%d/backup", format), func(t *testing.T) {
			t.Parallel()
			from, r := extractRecording(t, format, "postgres").data, recording{newFixture(t), format}
			r.must("cluster", "restore", filepath.Join(from, "backup"), "--passphrase-file", filepath.Join(from, "passphrase"), "--confirm")
			r.startControl()
			r.checkSettings()
			r.must("cluster", "audit", "verify")
		})
	}
}

// The first recording of format 2 is from the days in which the format was new.
func TestUpgrade_Format2KeepsItsCaches(t *testing.T) {
	t.Parallel()
	r := extractRecording(t, 2, "first")
	r.checkCaches()
}

// A restore may be the first command to see data of an earlier format.
func TestUpgrade_RestoreReplacesAnEarlierStore(t *testing.T) {
	t.Parallel()
	r := extractRecording(t, 2, "first")
	r.must("cluster", "restore", filepath.Join(r.data, "backup"), "--passphrase-file", filepath.Join(r.data, "passphrase"), "--replace")
	r.up("--min-ready", "100ms")
	r.awaitBody("web", "/password", backupSecret)
	r.checkNothingSetAside()
}

func TestUpgrade_WithoutTheSecretKeyChangesNothing(t *testing.T) {
	t.Parallel()
	r := extractRecording(t, 2, "sqlite")
	if err := os.Rename(filepath.Join(r.data, "secret.key"), filepath.Join(r.data, "moved.key")); err != nil {
		t.Fatal(err)
	}
	before := r.readFile("control/store.db") + r.readFile("control/format")
	refused := r.run("control", "--api", r.api, "--ops", r.ops)
	if refused.code == 0 || !strings.Contains(refused.stderr, "--secret-key-file") {
		t.Errorf("exit code %d: %s", refused.code, refused.all())
	}
	if r.readFile("control/store.db")+r.readFile("control/format") != before {
		t.Error("the data has changed")
	}
	r.start("control", "--api", r.api, "--ops", r.ops, "--secret-key-file", filepath.Join(r.data, "moved.key")).waitFor("control is up")
}

func (r recording) readFile(name string) string {
	r.t.Helper()
	content, err := os.ReadFile(filepath.Join(r.data, name))
	if err != nil {
		r.t.Fatal(err)
	}
	return string(content)
}

// checkReport checks that a process has said what it migrated, unless the format is the current one.
func (r recording) checkReport(p *process, subjects ...string) {
	r.t.Helper()
	for _, subject := range subjects {
		said := strings.Contains(p.out.String(), fmt.Sprintf("%s from data format %d to %d", subject, r.format, dataformat.Version))
		if said != (r.format < dataformat.Version) {
			r.t.Errorf("the migration of %s was reported: %t\n%s", subject, said, p.out)
		}
	}
}

// recordedSettings has, for each query, the first format that could store its subject, and patterns for its output.
// White space in the output is reduced to single spaces.
var recordedSettings = []struct {
	since    int
	query    string
	patterns []string
}{
	{1, "get web -o yaml --show-env", []string{
		"containerConcurrency: 7", "path: /ready", "www.example.com", "value: two",
		"errorRateThreshold: 0.4", "recoveryPeriod: 20", "staleAfter: 40", "name: db effect: informational",
	}},
	{1, "get split -o yaml", []string{"split-00001 percent: 70", "owner: shop", "fraction: 0.4", "mode: honor", "- caller/batch", `exposure: \{\}`}},
	{1, "get payments -o yaml", []string{"address: 127.0.0.1:9 zone: a"}},
	{1, "get identities", []string{`caller/batch [-\d: ]+ root issued`, "caller/leaked .* revoked", "relay/recorded"}},
	{1, "discovery history web", []string{"unknown eligible serving", `errorRateThreshold 0.24 → 0.4`}},
	{2, "get --all -o yaml", []string{
		"kind: Secret metadata: name: password", "kind: Source metadata: name: prod-2 spec: kubernetes: kubeconfig:",
		"kind: User metadata: name: ann spec: grants: - role: operator", "kind: OIDCProvider .* clientId: fairlead",
		"kind: OIDCGroup metadata: name: payments-team", "kind: Queue metadata: name: mail spec: maxAttempts: 3",
		"kind: WorkerPool metadata: name: worker", `schedule: '?"?\* \* \* \* \*`, "mountPath: /media .* claimName: media fairlead: sharedVolumes: - volume-1 instances: 2",
		"pay.example.com", "name: pods .* source: prod-1 .* source: prod-2", "awsRole: arn:aws:iam::123456789012:role/robot caller: robot",
		"kind: Export metadata: name: payments spec: to: - us maxRequests: 200", "kind: Sink .* backend: payments",
		"name: hook spec: webhook: url: .* secret:", "name: plain spec: alertmanager: urls: - http://127.0.0.1:9 owners: - shop",
		"urls: - http://127.0.0.1:9/am bearerToken:", "kind: DrillSchedule .* interval: 12h", "kind: DefaultAccess .* mode: report",
	}},
	{2, "queue tasks mail -o json", []string{`"payload": "?(eyJ0byI6ImFAZXhhbXBsZS5jb20ifQ|.*a@example.com)`}},
	{2, "get jobs", []string{"report 2 .* report-00001 succeeded", "tick .* suspended"}},
	{2, "get peers", []string{" us "}},
	{3, "get httproute/shop -o yaml", []string{"routes.example.com"}},
}

func (r recording) checkSettings() {
	r.t.Helper()
	for _, s := range recordedSettings {
		if s.since > r.format {
			continue
		}
		out := strings.Join(strings.Fields(r.must(strings.Fields(s.query)...).stdout), " ")
		for _, pattern := range s.patterns {
			if !regexp.MustCompile(pattern).MatchString(out) {
				r.t.Errorf("%s does not match %q:\n%s", s.query, pattern, out)
			}
		}
	}
}

func (r recording) awaitBody(service, path, want string) {
	r.t.Helper()
	eventually(r.t, service+" responds with "+want, func() bool {
		_, body, _, _ := r.tryGet(service, path)
		return body == want
	})
}

// checkWorkloads checks that the services run again as they were, and that what was in progress goes on.
func (r recording) checkWorkloads() {
	r.t.Helper()
	secret := " correct horse"
	if r.format == 1 {
		secret = ""
	}
	r.awaitBody("web", "/", "two"+secret)
	r.awaitBody("split", "/", "one")
	r.awaitBody("next---split", "/", "two")
	r.awaitBody("slow", "/", "two")
	for _, service := range []string{"web", "split", "slow"} {
		if revisions := r.status(service).Revisions; len(revisions) != 2 {
			r.t.Errorf("%s was deployed again: %+v", service, revisions)
		}
	}
	if out := r.must("discovery", "history", "gone").stdout; !strings.Contains(out, "exited") {
		r.t.Errorf("the archived history is incomplete:\n%s", out)
	}
	r.must("rollback", "web")
	r.awaitBody("web", "/", "one")
	if r.format == 1 {
		return
	}

	r.awaitBody("canary", "/", "one")
	r.awaitBody("canary", "/", "two")
	r.must("promote", "canary", "--full")
	if serving := r.status("canary").serving(); serving != rev2("canary") {
		r.t.Errorf("after the promotion, %q serves", serving)
	}
	r.must("job", "run", "report")
	r.must("cluster", "audit", "verify")
	if out := r.must("auth", "token", "list", "ann").stdout; !strings.Contains(out, "root") {
		r.t.Errorf("ann has lost her token: %s", out)
	}
}

// checkOtherRoles starts the relay and the agent, which keep their identities and so need no token.
func (r recording) checkOtherRoles() {
	r.t.Helper()
	relay := r.start("relay", "--name", "recorded", "--control", r.api, "--listen", porttest.Free(r.t), "--ops", porttest.Free(r.t))
	relay.waitFor("relay is up")
	r.checkReport(relay, "relay/recorded")
	r.checkReport(r.startRecordedAgent(), "agent/recorded")
}
