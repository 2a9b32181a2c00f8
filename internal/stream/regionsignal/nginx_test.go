//go:build slow

package regionsignal

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

const nginxConfig = `daemon off; master_process off; pid nginx.pid; events {}
http {
	access_log off;
	client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
	server {
		listen %s;
		root .;
		location /open/ { dav_methods PUT; create_full_put_path on; }
		location /guarded/ {
			dav_methods PUT; create_full_put_path on;
			limit_except GET { auth_basic signal; auth_basic_user_file users; }
		}
	}
}`

func TestLocation_Nginx(t *testing.T) {
	dir, address := t.TempDir(), porttest.Free(t)
	put(t, filepath.Join(dir, "nginx.conf"), fmt.Appendf(nil, nginxConfig, address))
	put(t, filepath.Join(dir, "users"), []byte("writer:{PLAIN}secret\n"))
	program, err := exec.LookPath("nginx")
	if err != nil {
		program = "/usr/sbin/nginx"
	}
	cmd := exec.Command(program, "-p", dir, "-c", "nginx.conf", "-e", "error.log")
	check(t, cmd.Start())
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	base := "http://" + address
	for deadline := time.Now().Add(time.Minute); ProblemOf(Read(t.Context(), newKey(base+"/none").SignalSources)[0].Err) != Missing; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			log, _ := os.ReadFile(filepath.Join(dir, "error.log"))
			t.Fatalf("nginx did not start: %s", log)
		}
	}

	t.Run("WebDAV", func(t *testing.T) { testLocation(t, base+"/open/signal", false) })

	t.Run("Password", func(t *testing.T) {
		k := newKey(base + "/guarded/signal")
		if r, err := newWriter(t, k).Publish(t.Context(), PublishOptions{}); err == nil {
			t.Fatalf("wrote without a password: %+v", r)
		}
		k.WriteTo = []string{"http://writer:secret@" + address + "/guarded/signal"}
		r, err := newWriter(t, k).Publish(t.Context(), PublishOptions{})
		if check(t, err); strings.Contains(fmt.Sprint(r.Writes), "secret") {
			t.Errorf("the result contains the password: %v", r.Writes)
		}
	})

	t.Run("PublishedFile", func(t *testing.T) {
		k := newKey(base + "/file")
		k.WriteTo = []string{filepath.Join(dir, "file")}
		_, err := newWriter(t, k).Publish(t.Context(), PublishOptions{})
		check(t, err)
		check(t, os.Chtimes(k.WriteTo[0], time.Time{}, time.Now().Add(-time.Minute)))
		reader := newDocumentSource(k.Locations[0], k.SignalSources)
		wantSignal(t, reader.poll(t.Context()).Document.Signal, 1)
		if _, err := reader.location.read(t.Context(), reader.last.version); !reader.last.cacheable || err != errNotModified {
			t.Errorf("a conditional read returned %v; cacheable: %v", err, reader.last.cacheable)
		}
	})
}
