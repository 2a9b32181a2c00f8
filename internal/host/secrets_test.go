package host

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestRedactor_HidesCredentialsButNotConfiguration(t *testing.T) {
	t.Parallel()
	stored := map[string]workload.SecretValues{
		"db":             {"value": []byte(`pl"um tree`)},
		"shop-web.env":   {"TOKEN": []byte("quince"), "LOG_LEVEL": []byte("info")},
		"shop-web.files": {"1-conf": []byte("listen 8080;\nrequirepass damson\n"), "2-api_token": []byte("rowan\n"), "3-color": []byte("mauve")},
	}
	c := secretCache{Dir: t.TempDir(), Fetch: func(_ context.Context, sel workload.SecretSelector) (workload.SecretValues, error) {
		return stored[sel.Name], nil
	}}
	template := workload.Template{Application: "shop", Env: map[string]string{"DB_PASSWORD": "medlar", "COLOR": "mauve"}, Secrets: []workload.SecretRef{
		{Name: "db", ResolvedVersion: 1, Env: "DB"},
		{Name: "shop-web.env", ResolvedVersion: 1, AllKeys: true},
		{Name: "shop-web.files", ResolvedVersion: 1, Path: "/conf"},
	}}
	template.Probes.Readiness.Path = "/?token=sloe&color=mauve"
	must(t, c.Prepare(t.Context(), template))
	got := c.Redactor(template).ForLogs()(`rowan sloe info "pl\"um tree" pl%22um+tree quince damson medlar mauve listen 8080; ` + "\xff")
	if want := `[redacted] [redacted] info "[redacted]" [redacted] [redacted] [redacted] [redacted] mauve listen 8080; ` + "\xff"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestCache_ServesDuringOutageUntilUnused(t *testing.T) {
	t.Parallel()
	value, outage := "before the restore", error(nil)
	c := secretCache{Dir: t.TempDir(), Fetch: func(context.Context, workload.SecretSelector) (workload.SecretValues, error) {
		return workload.SecretValues{"value": []byte(value)}, outage
	}}
	template := workload.Template{Secrets: []workload.SecretRef{{Name: "db", ResolvedVersion: 1, Env: "DB"}}}
	must(t, c.Prepare(t.Context(), template))
	value = "after the restore"
	must(t, c.Prepare(t.Context(), template))

	outage = errcode.Unavailable
	past, future := time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	must(t, c.DeleteUnused([]workload.Template{template}, future))
	must(t, c.DeleteUnused(nil, past))
	must(t, c.Prepare(t.Context(), template))
	if got, err := c.Load(t.Context(), template); err != nil || got.Env["DB"] != value {
		t.Errorf("Load during an outage = %v, %v; want DB=%s", got, err, value)
	}
	must(t, c.DeleteUnused(nil, future))
	if _, err := c.Load(t.Context(), template); !errors.Is(err, errcode.Unavailable) {
		t.Errorf("Load after the deletion = %v, want Unavailable", err)
	}
}

func TestWriteFile_IsPrivateAndStaysInRoot(t *testing.T) {
	t.Parallel()
	outside := t.TempDir()
	root, err := os.OpenRoot(t.TempDir())
	must(t, err)
	defer root.Close()
	must(t, root.Symlink(outside, "dir-link"))
	must(t, root.Symlink(outside+"/file", "file-link"))
	for _, name := range []string{"new/dir/key", "file-link"} {
		must(t, writeSecretFile(root, name, []byte("value"), -1, -1))
		if info, err := root.Lstat(name); err != nil || info.Mode() != 0o400 {
			t.Errorf("%s is %v, %v; want a file with mode 0400", name, info, err)
		}
	}
	err = writeSecretFile(root, "dir-link/key", []byte("value"), -1, -1)
	if leaked, _ := os.ReadDir(outside); err == nil || len(leaked) > 0 {
		t.Errorf("writing through a link returned %v and created %v", err, leaked)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestRedactor_FindsCredentialsInArgumentsAndCompactJSON(t *testing.T) {
	t.Parallel()
	template := workload.Template{Command: []string{"serve", "--token=medlar", "--password", "damson", "amqp://u:quince@mq", "--color", "mauve"}}
	r := new(secretCache).Redactor(template)
	r.AddAssignedCredentials(`{"user":"walnut","password":"almond"}`)
	if got, want := r.Redact("medlar damson quince almond mauve walnut"), strings.Repeat("[redacted] ", 4)+"mauve walnut"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
