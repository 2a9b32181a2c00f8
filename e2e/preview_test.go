//go:build slow && privileged && !race

package e2e

import (
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/testutil/acmetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/tlstest"
)

// shopFile has a web server for the files in its volume, and a nightly job.
const shopFile = `
x-fairlead:
  previews: {ttl: "${TTL:-1d}", idleTimeout: "${IDLE:-1h}"}
volumes: {data: {}}
services:
  web:
    image: IMAGE
    init: true
    command: [sh, -c, 'echo "output of ${FAIRLEAD_PREVIEW:-live}"; test ! -e /data/broken && exec httpd -f -p 8000 -h /data']
    ports: ["80:8000"]
    volumes: ["data:/data"]
    environment: {API_KEY: "${API_KEY}"}
    x-fairlead: {hostNames: [shop.example.com]}
  nightly: {image: IMAGE, command: [echo, done], x-fairlead: {schedule: 0 3 1 1 *}}
`

// shop is a cluster with a live application.
type shop struct {
	*fixture
	process *process
	file    string
}

func newShop(w *fixture, text string, flags ...string) *shop {
	s := &shop{fixture: w}
	built := imagetest.Image(w.t, imagetest.Config{Env: []string{"PATH=/bin"}}, imagetest.Busybox(w.t))
	image := imagetest.StartRegistry(w.t).Push(w.t, "app:1", built).Image
	registry, _, _ := strings.Cut(image, "/")
	s.process = w.up(append(flags, "--min-ready", "100ms", "--insecure-registry", registry)...)
	w.t.Cleanup(s.stop)
	s.file = writeProgram(w.t, "compose.yaml", strings.ReplaceAll(text, "IMAGE", image))
	s.must(s.apply("API_KEY=live-key")...)
	s.write("shop-web", "live data")
	return s
}

// stop ends the server. Killing it would leave its containers and their cgroups behind.
func (s *shop) stop() {
	if s.process != nil {
		s.process.signal(syscall.SIGTERM)
		_ = s.process.wait()
		s.process = nil
	}
}

// apply returns the command that applies the file with variables, which are separated by spaces.
func (s *shop) apply(variables string, flags ...string) []string {
	env := writeProgram(s.t, "env", strings.ReplaceAll(variables, " ", "\n"))
	return append([]string{"apply", "--app", "shop", "-f", s.file, "--env-file", env}, flags...)
}

func (s *shop) write(service, note string) {
	s.t.Helper()
	s.must("exec", service, "--", "sh", "-c", `printf %s "$0" >/data/note`, note)
}

// note returns what a host name's visitors read.
func (s *shop) note(host string) string {
	s.t.Helper()
	req, _ := http.NewRequestWithContext(s.t.Context(), http.MethodGet, "http://"+s.gateway+"/note", nil)
	req.Host = host
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	if body, err := io.ReadAll(resp.Body); err == nil && resp.StatusCode == http.StatusOK {
		return string(body)
	}
	return resp.Status
}

func (s *shop) wantNote(host, want string) {
	s.t.Helper()
	if got := s.note(host); got != want {
		s.t.Errorf("%s has %q, want %q", host, got, want)
	}
}

func (s *shop) wantRefusal(text string, args ...string) {
	s.t.Helper()
	if r := s.run(args...); r.code != 2 || !strings.Contains(r.stderr, text) {
		s.t.Errorf("fairlead %q exits with %d, and does not say %q:\n%s", args, r.code, text, r.all())
	}
}

func (s *shop) awaitNoPreviews() {
	s.t.Helper()
	eventually(s.t, "no preview remains", func() bool { return strings.Contains(s.run("get", "previews").stdout, "No previews") })
}

func TestPreview_KeepsProtectedPaths(t *testing.T) {
	t.Parallel()
	const paths = `, paths: [{path: /note, protection: {basicAuth: [{user: ada, password: "${PASSWORD:-live-password}"}]}}]`
	s := newShop(newFixture(t), strings.Replace(shopFile, "hostNames: [shop.example.com]", "hostNames: [shop.example.com]"+paths, 1))
	s.must(s.apply("API_KEY=other PASSWORD=another", "--preview", "pr-1")...)
	s.wantNote("shop.example.com", "401 Unauthorized")
	s.wantNote("pr-1.shop.example.com", "401 Unauthorized")

	s.must("set", "shop-web", "paths=[{path: /admin, protection: {allowFrom: [192.0.2.0/24]}}]", "--force")
	s.wantRefusal("would be open to everyone at /admin", s.apply("API_KEY=other", "--preview", "pr-2")...)

	s.must("exec", "shop-web", "--", "echo", "marker", "live-key")
	if log := s.must("cluster", "audit", "list", "-o", "json").stdout; strings.Contains(log, "live-key") || !strings.Contains(log, "marker") {
		t.Errorf("the audit log has a secret, or lacks the command:\n%s", log)
	}
}

func TestPreview_IsACopyWithItsOwnData(t *testing.T) {
	t.Parallel()
	s := newShop(newFixture(t), shopFile+`  cache: {image: IMAGE, init: true, command: [httpd, -f, -p, "8000", -h, /bin], expose: [8000]}`)
	s.wantRefusal("a value of the live secret shop-web.env", s.apply("API_KEY=live-key", "--preview", "pr-12")...)
	s.wantRefusal("name of the preview is empty", s.apply("API_KEY=other", "--preview", "")...)
	s.wantRefusal("name of the preview is empty", "delete", "--app", "shop", "--preview", "")
	s.wantRefusal("no scheduled backup", s.apply("API_KEY=other", "--preview", "pr-12", "--from-backup")...)
	s.must(s.apply("API_KEY=other", "--preview", "pr-12", "--dry-run")...)
	s.awaitNoPreviews()

	out := s.must(s.apply("API_KEY=other", "--preview", "pr-12")...).all()
	if t.Log(out); !strings.Contains(out, "shop-pr-12-web: http://pr-12.shop.example.com") {
		t.Error("apply does not print the URL")
	}
	s.wantNote("pr-12.shop.example.com", "404 Not Found")
	s.write("shop-pr-12-web", "preview data")
	s.wantNote("pr-12.shop.example.com", "preview data")
	if out := s.must(s.apply("API_KEY=other", "--preview", "pr-12")...).stdout; !strings.Contains(out, "is up to date") {
		t.Errorf("a second apply changes something:\n%s", out)
	}
	if out := s.must("get", "shop-pr-12-nightly", "-o", "yaml").stdout; strings.Contains(out, "schedule") {
		t.Errorf("the job has the live schedule:\n%s", out)
	}
	if out := s.must("get", "--all").stdout; strings.Contains(out, "pr-12") {
		t.Errorf("the export has the preview:\n%s", out)
	}
	t.Log(s.must("get", "previews").stdout)

	t.Log("its calls stay within it")
	fetch := func(url string) result { return s.run("exec", "shop-pr-12-web", "--", "wget", "-qO-", url) }
	if r := fetch("http://shop-web:8000/note"); r.stdout != "preview data" {
		t.Errorf("the live name of its own service leads to %s", r.all())
	}
	if r := fetch("http://shop-web.fairlead.internal/note"); r.code == 0 {
		t.Errorf("it reaches the live service: %s", r.all())
	}
	s.must("exec", "shop-pr-12-web", "--", "wget", "-qO/dev/null", "http://cache:8000/sh")
	s.wantRefusal("cannot use the volume shop-data", "deploy", "shop-pr-12-web", "--volume", "shop-data:/live:ro")

	t.Log("it sleeps when idle, and a request wakes it")
	s.must(s.apply("API_KEY=other IDLE=1s", "--preview", "pr-12")...)
	for _, name := range []string{"shop-pr-12-web", "shop-pr-12-cache"} {
		eventually(t, name+" sleeps", func() bool { return strings.Contains(s.must("status", name, "-o", "json").stdout, "ScaledToZero") })
	}
	s.wantNote("pr-12.shop.example.com", "preview data")

	t.Log("it starts from a backup, and is not in one")
	backup := newBackupFiles(t)
	repository := t.TempDir()
	s.must("set", "backup/nightly", "schedule=0 3 1 1 *", "noDrill=true", "to="+repository, "passphrase=@"+backup.passphrase)
	if out := s.must("get", "backups", "-o", "json").stdout; strings.Contains(out, "pr-12") || !strings.Contains(out, "shop-data") {
		t.Errorf("the backup has the wrong volumes:\n%s", out)
	}
	s.write("shop-web", "newer live data")
	const branch = "Fix/$(touch x); 'ü'"
	out = s.must(s.apply("API_KEY=other", "--preview", branch, "--from-backup")...).all()
	t.Log(out)
	label := regexp.MustCompile(`http://(fix-touch-x-\w+)\.shop`).FindStringSubmatch(out)[1]
	s.wantNote(label+".shop.example.com", "live data")
	s.write("shop-"+label+"-web", "changed")
	s.must(s.apply("API_KEY=other", "--preview", branch, "--from-backup")...)
	s.wantNote(label+".shop.example.com", "changed")

	s.must("delete", "--app", "shop", "--preview", branch)
	if out := s.must("volume", "list").stdout + s.must("secret", "list").stdout + s.must("get").stdout; strings.Contains(out, label) {
		t.Errorf("the deletion has left something:\n%s", out)
	}
	s.must("delete", "--app", "shop", "--preview", branch)
	s.wantNote("pr-12.shop.example.com", "preview data")
	s.wantNote("shop.example.com", "newer live data")
	s.wantRefusal("did you mean preview/shop-pr-12?", "delete", "preview/pr-12")
	if out := s.must("delete", "--app", "shop").all(); !strings.Contains(out, "preview shop-pr-12 still serves") {
		t.Errorf("the application's deletion does not name its preview:\n%s", out)
	}

	t.Log("a restore in place ends it, but keeps data that may have become another workload's")
	s.stop()
	s.must("cluster", "restore", repository, "--passphrase-file", backup.passphrase, "--replace", "--no-volumes", "--data", s.data)
	s.process = s.up("--min-ready", "100ms")
	s.awaitNoPreviews()
	eventually(t, "its volume is listed", func() bool { return strings.Contains(s.must("volume", "list").stdout, "shop-pr-12-data") })
	eventually(t, "its volume can be deleted", func() bool { return s.run("volume", "delete", "shop-pr-12-data").code == 0 })

	t.Log("a restore onto an empty server does not bring it back")
	s.stop()
	s.fixture = newFixture(t)
	s.must("cluster", "restore", repository, "--passphrase-file", backup.passphrase, "--confirm", "--data", s.data)
	s.process = s.up("--min-ready", "100ms")
	t.Cleanup(s.stop) // before the new fixture is removed
	eventually(t, "the live application returns", func() bool { return s.note("shop.example.com") == "live data" })
	s.awaitNoPreviews()
	if out := s.must("volume", "list").stdout + s.must("get").stdout; strings.Contains(out, "pr-12") {
		t.Errorf("the restore has left something:\n%s", out)
	}
}

func TestPreview_FiftyLeaveNothing(t *testing.T) {
	t.Parallel()
	w, https := newFixture(t), porttest.Free(t)
	ca, root := acmetest.Start(t, acmetest.Options{HTTP: w.gateway})
	s := newShop(w, shopFile, "--https", https, "--no-https-redirect", "--acme-email", "ops@example.com", "--acme-ca", ca, "--acme-ca-root", root)

	t.Log("a broken preview has alerts, which call nobody")
	s.must(s.apply("API_KEY=key-of-pr-0", "--preview", "pr-0")...)
	s.run("exec", "shop-pr-0-web", "--", "sh", "-c", "touch /data/broken; kill 1") // it ends with its instance
	eventually(t, "its status shows the failure", func() bool { return strings.Contains(s.run("alerts", "shop-pr-0-web").stdout, "shop-pr-0-web") })
	if out := s.run("alerts").stdout; strings.Contains(out, "pr-0") {
		t.Errorf("the cluster's alerts include a preview:\n%s", out)
	}
	s.must("delete", "--app", "shop", "--preview", "pr-0")

	t.Run("previews", func(t *testing.T) {
		places := make(chan struct{}, 4)
		var all sync.WaitGroup
		for i := 1; i <= 50; i++ {
			all.Go(func() {
				places <- struct{}{}
				defer func() { <-places }()
				t.Run(fmt.Sprint("pr-", i), func(t *testing.T) { s.in(t).useAndExpire(fmt.Sprint("pr-", i), https) })
			})
		}
		all.Wait()
	})
	s.awaitNoPreviews()

	// The records of deleted services, and what hosts have cached, go with periodic sweeps.
	var left []string
	for deadline := time.Now().Add(20 * time.Minute); ; time.Sleep(5 * time.Second) {
		if left = append(s.leftInStore(), s.leftOnDisk()...); len(left) == 0 || time.Now().After(deadline) {
			break
		}
		t.Logf("%d things remain, such as %s", len(left), left[0])
	}
	if len(left) > 0 {
		t.Errorf("the previews have left:\n%s", strings.Join(left, "\n"))
	}
	for _, command := range []string{"get", "get jobs", "volume list", "secret list", "alerts", "rollout history shop-pr-1-web", "logs shop-pr-1-web --since 1d"} {
		if out := s.run(strings.Fields(command)...).stdout; ofPreview.MatchString(out) {
			t.Errorf("`fairlead %s` shows a preview:\n%s", command, out)
		}
	}
	s.wantNote("shop.example.com", "live data")
	if out := s.must("logs", "shop-web").stdout; !strings.Contains(out, "output of") || tlstest.Serial(https, "shop.example.com") == "" {
		t.Errorf("the live service has lost its log or its certificate:\n%s", out)
	}
}

// in returns a copy of s that reports to a subtest.
func (s *shop) in(t *testing.T) *shop {
	w, sub := *s.fixture, *s
	w.t, sub.fixture = t, &w
	return &sub
}

// useAndExpire creates a preview with data, logs, a run and a certificate, and then lets it expire.
func (s *shop) useAndExpire(label, https string) {
	key, host := "API_KEY=key-of-"+label, label+".shop.example.com"
	s.must(s.apply(key, "--preview", label)...)
	s.write("shop-"+label+"-web", "data of "+label)
	s.wantNote(host, "data of "+label)
	s.must("job", "run", "shop-"+label+"-nightly")
	eventually(s.t, "it has a certificate", func() bool { return tlstest.Serial(https, host) != "" })
	s.must(s.apply(key+" TTL=1s", "--preview", label, "--no-wait")...)
}

var ofPreview = regexp.MustCompile(`\bpr-\d+`)

// leftInStore returns the documents that mention a preview, except those that keep a deleted name safe.
func (s *shop) leftInStore() (left []string) {
	const kept = `'audit', 'deleted-uid', 'tombstone', 'user-number'`
	const query = `SELECT kind || '/' || name FROM documents WHERE kind NOT IN (` + kept + `) AND name || body GLOB '*pr-[0-9]*'`
	// The server locks its store, so this reads a copy, and reports one that a write has torn.
	out, err := exec.CommandContext(s.t.Context(), "sh", "-ec", `cp "$0"/*.db* "$1"; sqlite3 "$1"/*.db "$2"`,
		filepath.Join(s.data, "control"), s.t.TempDir(), query).CombinedOutput()
	if err != nil {
		return []string{fmt.Sprintf("an unreadable store: %v: %s", err, out)}
	}
	return strings.Fields(string(out))
}

// keptFiles matches the store, and the files that keep a deleted name safe: its revoked certificates, its address, and
// its last view, which has no instances.
var keptFiles = regexp.MustCompile(`^control/store\.db|revoked\.json$|/agent/addresses\.json$|/agent/views/`)

// leftOnDisk returns the files whose names or contents mention a preview, except keptFiles and the history in the bucket.
func (s *shop) leftOnDisk() (left []string) {
	err := filepath.WalkDir(s.data, func(path string, d fs.DirEntry, err error) error {
		name, _ := filepath.Rel(s.data, path)
		if err != nil || keptFiles.MatchString(name) {
			return fsutil.IgnoreNotExist(err)
		}
		if name == "bucket" {
			return fs.SkipDir
		}
		var content []byte
		if d.Type().IsRegular() {
			content, _ = os.ReadFile(path) // it may have just been deleted
		}
		if ofPreview.MatchString(name) || ofPreview.Match(content) {
			left = append(left, name)
		}
		return nil
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return left
}

func TestAction_PreviewsAPullRequest(t *testing.T) {
	t.Parallel()
	s := newShop(newFixture(t), strings.Replace(shopFile, "${API_KEY}", "${API_KEY:-for-previews}", 1))
	token := strings.TrimSpace(s.must("auth", "add-user", "ci", "--role", "deployer", "--service", "shop-pr-*", "--quiet").stdout)
	with := map[string]string{
		"api": "https://" + s.api, "token": token, "releases": serveReleases(t).URL, "file": s.file, "app": "shop", "preview": "true",
		"github.event.pull_request.number": "12", "github.event.pull_request.state": "open",
	}
	if out, err := runAction(t, with); err != nil || !strings.Contains(out, "\nurl=http://pr-12.shop.example.com") {
		t.Fatalf("for an open pull request: %v\n%s", err, out)
	}
	s.write("shop-pr-12-web", "preview data")
	s.wantNote("pr-12.shop.example.com", "preview data")

	with["github.event.pull_request.state"] = "closed"
	for range 2 { // it may have expired before
		if out, err := runAction(t, with); err != nil {
			t.Fatalf("for a closed pull request: %v\n%s", err, out)
		}
	}
	if out := s.must("get", "previews").stdout + s.must("volume", "list").stdout; strings.Contains(out, "pr-12") {
		t.Errorf("the preview remains:\n%s", out)
	}
	s.wantNote("shop.example.com", "live data")
}
