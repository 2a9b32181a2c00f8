//go:build slow && privileged

package e2e

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/imagetest"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
	"github.com/fairlead-platform/fairlead/internal/testutil/tlstest"
)

// apiKey is the secret that the Django application requires from its clients.
const apiKey = "s3cr3t $(PORT) 'quoted'"

// A packager prepares a release of an application, and returns the deploy flags that select it.
type packager func(release string) []string

func TestApps_RedeployAndRollBackUnderLoad(t *testing.T) {
	t.Parallel()
	for _, app := range []struct {
		name    string
		build   func(*testing.T) packager
		args    []string // of the first deploy
		clients func(t *testing.T, addr string, config *tls.Config) map[string]echoFunc
	}{
		{name: "django", build: djangoSource, clients: httpClients, args: []string{
			"--env", "ALLOWED_HOSTS=django.example.com", "--secret", "API_KEY=api-key",
			"--", "gunicorn", "-b", ":$(PORT)", "app:app",
		}},
		{name: "express", build: expressSource, clients: httpClients, args: []string{
			"--env", "NPM_CONFIG_UPDATE_NOTIFIER=false", "--", "npm", "start",
		}},
		{name: "nginx", build: nginxImage, clients: httpClients},
		{name: "grpc", build: grpcImage, clients: grpcClients, args: []string{"--protocol", "grpc"}},
	} {
		t.Run(app.name, func(t *testing.T) {
			pack, hostName := app.build(t), app.name+".example.com"
			w := newFixture(t)
			control := w.start("control", "--api", w.api, "--ops", w.ops, "--min-ready", "500ms")
			control.waitFor("control is up")
			gateway, addr, config := w.startHTTPSGateway(hostName)
			host := w.startSeparateHost()
			defer w.deleteAndCheckProcesses(app.name, control, gateway, host)

			writeTree(t, w.data, map[string]string{"key.txt": apiKey})
			w.must("secret", "set", "api-key", "--from-file", filepath.Join(w.data, "key.txt"))
			deploy := []string{"deploy", app.name}
			w.must(slices.Concat(deploy, pack("1"), []string{"--instances", "2", "--host-name", hostName}, app.args)...)

			load := startEchoLoad(t, app.clients(t, addr, config), "1")
			defer load.stop()
			for _, release := range []string{"2", "3"} {
				load.switchTo(release, func() { w.must(slices.Concat(deploy, pack(release))...) })
			}
			eventually(t, "the first revision has stopped", func() bool {
				return !slices.ContainsFunc(w.status(app.name).Instances, func(i instance) bool {
					return i.Revision == rev1(app.name) && alive(i.Pid)
				})
			})
			load.switchTo("2", func() { w.must("rollback", app.name) })

			for _, i := range w.status(app.name).Instances {
				if i.Revision == rev2(app.name) && i.State == "live" && (i.Restarts > 0 || runsAsRoot(t, i.Pid)) {
					t.Errorf("instance %+v: want no restarts, and a user other than the machine's root", i)
				}
			}
			w.checkHistory(app.name)
		})
	}
}

func djangoSource(t *testing.T) packager { return sourcePackager(t, copyTestdata(t, "django")) }

func expressSource(t *testing.T) packager {
	dir := copyTestdata(t, "express")
	runTool(t, dir, "npm", "ci", "--prefer-offline", "--ignore-scripts", "--no-audit")
	return sourcePackager(t, dir)
}

func sourcePackager(t *testing.T, dir string) packager {
	return func(release string) []string {
		writeTree(t, dir, map[string]string{"release": release})
		return []string{"--source", dir}
	}
}

// nginxImage packages an image that listens only on port 80. All releases have the same tag.
func nginxImage(t *testing.T) packager {
	registry := imagetest.StartRegistry(t)
	config, err := os.ReadFile("testdata/nginx/nginx.conf")
	if err != nil {
		t.Fatal(err)
	}
	return func(release string) []string {
		image := imagetest.Nginx(t, imagetest.File("etc/nginx/nginx.conf", string(config)),
			imagetest.File("etc/nginx/release.conf", "add_header Release "+release+";"))
		return []string{"--image", registry.Push(t, "nginx:latest", image).Image}
	}
}

// grpcImage packages an image that listens on $PORT, and has neither a shell nor /etc/passwd.
func grpcImage(t *testing.T) packager {
	registry, program := imagetest.StartRegistry(t), filepath.Join(t.TempDir(), "server")
	runTool(t, ".", "go", "build", "-o", program, "./testgrpc")
	layer := imagetest.Program(t, program, "/server")
	return func(release string) []string {
		config := imagetest.Config{Entrypoint: []string{"/server"}, User: "65532", Env: []string{"RELEASE=" + release}}
		return []string{"--image", registry.Push(t, "grpc:"+release, imagetest.Image(t, config, layer)).Image}
	}
}

func copyTestdata(t *testing.T, name string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(filepath.Join("testdata", name))); err != nil {
		t.Fatal(err)
	}
	return dir
}

func runsAsRoot(t *testing.T, pid int) bool {
	t.Helper()
	var stat syscall.Stat_t
	if err := syscall.Stat(fmt.Sprint("/proc/", pid), &stat); err != nil {
		t.Fatal(err)
	}
	return stat.Uid == 0
}

// startHTTPSGateway starts a gateway with a certificate for hostName. It also returns the HTTPS
// address and a client configuration that trusts the certificate.
func (w *fixture) startHTTPSGateway(hostName string) (*process, string, *tls.Config) {
	w.t.Helper()
	cert, key := tlstest.Files(w.t, time.Hour, hostName)
	addr, roots := porttest.Free(w.t), x509.NewCertPool()
	if pem, err := os.ReadFile(cert); !roots.AppendCertsFromPEM(pem) {
		w.t.Fatalf("cannot load %s: %v", cert, err)
	}
	gateway := w.startGateway("--token", w.token("gateway"), "--https", addr, "--no-https-redirect", "--tls-cert", cert, "--tls-key", key)
	return gateway, addr, &tls.Config{ServerName: hostName, RootCAs: roots}
}

// startSeparateHost starts a host with default settings that shares no files with the CLI or the
// control plane: in its mount namespace, $TMPDIR contains only the fairlead binary.
func (w *fixture) startSeparateHost() *process {
	w.t.Helper()
	disk := filepath.Join(w.data, "host-disk")
	if err := cmp.Or(os.Mkdir(disk, 0o755), os.Link(fairlead, filepath.Join(disk, "fairlead"))); err != nil {
		w.t.Fatal(err)
	}
	const script = `mount --bind "$0" "$TMPDIR"; cd "$TMPDIR"; test ! -e "$FAIRLEAD_DATA"; exec ./fairlead "$@"`
	cmd := exec.Command("unshare", "--mount", "sh", "-ec", script, disk,
		"host", "--name", "h1", "--control", w.api, "--ops", "127.0.0.1:0", "--token", w.token("host"),
		"--instance-dir", hosttest.InstanceDir(w.t))
	cmd.Env = []string{"GORACE=halt_on_error=1"} // the directory for reports is hidden too
	host := w.startCommand(cmd)
	host.name = "host"
	host.waitFor("host is up")
	return host
}
