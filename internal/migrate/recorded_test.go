package migrate_test

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/bucket"
	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
	"github.com/fairlead-platform/fairlead/internal/control/alerting"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	_ "github.com/fairlead-platform/fairlead/internal/daemon" // declares every kind
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/discovery/evidence"
	"github.com/fairlead-platform/fairlead/internal/discovery/history"
	"github.com/fairlead-platform/fairlead/internal/discovery/source/orchestrator"
	"github.com/fairlead-platform/fairlead/internal/migrate"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// extract returns a copy of the data directory that a format's own release wrote.
func extract(t *testing.T, format int) string {
	t.Helper()
	data, archive := t.TempDir(), fmt.Sprintf("../../e2e/testdata/upgrade/format-%d-sqlite.tar.gz", format)
	tar := exec.Command("tar", "-xz", "--no-same-owner", "-C", data)
	file := must(os.Open(archive))
	defer file.Close()
	tar.Stdin = file
	if out, err := tar.CombinedOutput(); err != nil {
		t.Fatalf("cannot extract %s: %v\n%s", archive, err, out)
	}
	return data
}

// readDatabase returns the content of a SQLite store.
func readDatabase(t *testing.T, path string) (s migrate.Store) {
	t.Helper()
	db := must(sql.Open("sqlite", path))
	defer db.Close()
	check(t, db.QueryRow("SELECT user_version, incarnation FROM pragma_user_version, head").Scan(&s.Format, &s.Incarnation))
	rows := must(db.Query("SELECT kind, name, version, body FROM documents ORDER BY kind, name"))
	defer rows.Close()
	for rows.Next() {
		var d migrate.Document
		check(t, rows.Scan(&d.Kind, &d.Name, &d.Version, &d.Body))
		s.Documents = append(s.Documents, d)
	}
	check(t, rows.Err())
	return s
}

func readStore(t *testing.T, data string) migrate.Store {
	t.Helper()
	s := readDatabase(t, filepath.Join(data, "control/store.db"))
	s.SecretKey, _ = os.ReadFile(filepath.Join(data, "secret.key")) // format 1 has none
	return s
}

// get decodes a document as the control plane does.
func get[T any](t *testing.T, r migrate.Result, k kind.Of[T], name string) T {
	t.Helper()
	v, err := k.Decode(bodyOf(t, r, k.Name+"/"+name))
	check(t, err)
	return v
}

func bodyOf(t *testing.T, r migrate.Result, key string) []byte {
	t.Helper()
	i := slices.IndexFunc(r.Documents, func(d migrate.Document) bool { return d.Kind+"/"+d.Name == key })
	if i < 0 {
		t.Fatalf("there is no %s", key)
	}
	return r.Documents[i].Body
}

// checkNothingIgnored fails unless the current type of each document keeps all of its values.
func checkNothingIgnored(t *testing.T, r migrate.Result) {
	t.Helper()
	for _, d := range r.Documents {
		k := kind.Lookup(d.Kind)
		switch {
		case d.Kind == kind.Cluster, d.Kind == "recompute", strings.HasPrefix(d.Kind, "queue"):
			continue // they have no single type
		case k == nil:
			t.Errorf("%s/%s has a kind that nothing reads", d.Kind, d.Name)
			continue
		}
		decoded := reflect.ValueOf(k).MethodByName("Decode").Call([]reflect.Value{reflect.ValueOf(d.Body)})
		if !decoded[1].IsNil() {
			t.Errorf("%s/%s: %v\n%s", d.Kind, d.Name, decoded[1], d.Body)
			continue
		}
		kept := leaves(must(json.Marshal(decoded[0].Interface())))
		for path, value := range leaves(d.Body) {
			if kept[path] != value {
				t.Errorf("%s/%s has %s = %v, but its type has %v", d.Kind, d.Name, path, value, kept[path])
			}
		}
	}
}

// leaves returns the values in a JSON text by path, except for zero values, which a type may omit.
func leaves(text []byte) map[string]any {
	all := map[string]any{}
	var add func(path string, v any)
	add = func(path string, v any) {
		switch v := v.(type) {
		case map[string]any:
			for name, child := range v {
				add(path+"."+name, child)
			}
		case []any:
			for i, child := range v {
				add(fmt.Sprintf("%s[%d]", path, i), child)
			}
		case nil:
		default:
			// A decision without a rule is zero too.
			if !reflect.ValueOf(v).IsZero() && !strings.HasPrefix(path, ".state.Saved") {
				all[path] = v
			}
		}
	}
	var root any
	if err := json.Unmarshal(text, &root); err != nil {
		panic(err)
	}
	add("", root)
	return all
}

func TestRecorded_CurrentTypesReadEveryValue(t *testing.T) {
	for format := 1; format <= 3; format++ {
		t.Run(fmt.Sprint("format ", format), func(t *testing.T) {
			before := readStore(t, extract(t, format))
			r := must(migrate.Documents(before))
			checkNothingIgnored(t, r)
			if before.Format != format || len(r.Documents) < len(before.Documents) || len(r.Warnings) > 0 {
				t.Errorf("format %d, %d documents of %d, warnings %q", before.Format, len(r.Documents), len(before.Documents), r.Warnings)
			}
			if again := must(migrate.Documents(before)); !reflect.DeepEqual(r, again) {
				t.Error("the result is not deterministic")
			}
			for _, d := range r.Documents {
				if d.Kind != service.KindRevision.Name {
					continue
				}
				revision := get(t, r, service.KindRevision, d.Name)
				desired := get(t, r, service.KindDesired, revision.Service)
				if revision.Digest != revision.Template.Digest(before.Incarnation) {
					t.Errorf("%s has the digest of another template", d.Name)
				}
				if revision.UserNumber.Holder == "" || revision.UserNumber != desired.UserNumber {
					t.Errorf("%s has user number %+v, and its service %+v", d.Name, revision.UserNumber, desired.UserNumber)
				}
				if got, want := desired.Attachments, desired.Template.Attachments(); !slices.Equal(got, want) {
					t.Errorf("%s has attachments %v, want %v", revision.Service, got, want)
				}
			}
		})
	}
}

func TestRecorded_CredentialsDecrypt(t *testing.T) {
	data := extract(t, 2)
	r, keys := must(migrate.Documents(readStore(t, data))), &keyring.Keyring{Path: filepath.Join(data, "secret.key")}
	source := must(get(t, r, orchestrator.Kind, "prod-1").Open(keys, "prod-1"))
	private := must(get(t, r, alerting.KindReceiver, "private").Open(keys, "private")).GetAlertmanager()
	hook := must(get(t, r, alerting.KindReceiver, "hook").Open(keys, "hook")).GetWebhook()
	for want, got := range map[string]string{
		"recorded-token": source.GetKubernetes().GetKubeconfig(), "recorded-bearer-token": private.GetBearerToken(),
		"http://127.0.0.1:9/hook": hook.GetUrl(), "whsec_": hook.GetSecret(),
	} {
		if !strings.Contains(got, want) {
			t.Errorf("got the credential %q, want one with %q", got, want)
		}
		for _, d := range r.Documents {
			if d.Kind != "audit" && strings.Contains(string(d.Body), want) {
				t.Errorf("%s/%s shows a credential: %s", d.Kind, d.Name, d.Body)
			}
		}
	}
}

func TestRecorded_WithoutTheSecretKey(t *testing.T) {
	s := readStore(t, extract(t, 2))
	for _, key := range []string{"", strings.Repeat("another key ", 4)} {
		s.SecretKey, s.SecretKeyLost = []byte(key), false
		if _, err := migrate.Documents(s); !errors.Is(err, migrate.ErrSecretKey) {
			t.Errorf("with the key %q, got %v", key, err)
		}
		s.SecretKeyLost = true
		r := must(migrate.Documents(s))
		checkNothingIgnored(t, r)
		if len(r.Warnings) != 4 { // two sources and two receivers
			t.Errorf("warnings: %q", r.Warnings)
		}
		if _, err := get(t, r, alerting.KindReceiver, "hook").Open(&keyring.Keyring{}, "hook"); err == nil {
			t.Error("a receiver has lost its credentials, but does not say so")
		}
	}
}

func TestRecorded_Bucket(t *testing.T) {
	for format := 1; format <= 3; format++ {
		t.Run(fmt.Sprint("format ", format), func(t *testing.T) {
			data := extract(t, format)
			stored := must(dir.Open(filepath.Join(data, "bucket")))
			defer stored.Close()
			b := migrate.Bucket(stored)
			checkArchivedHistory(t, b)
			checkEvidence(t, b, readStore(t, data).Incarnation)

			for _, content := range []string{"", "{}\nnot compressed", `{"format":"fairlead evidence 7"}` + "\nnot compressed"} {
				for _, name := range []string{"history/a/b", "evidence/a/b", "artifacts/a"} {
					must(b.Put(t.Context(), name, strings.NewReader(content), false))
					r, _, err := b.Open(t.Context(), name)
					check(t, err)
					if got := string(must(io.ReadAll(r))); got != content {
						t.Errorf("%s is %q, want it unchanged: %q", name, got, content)
					}
					check(t, r.Close())
				}
			}
		})
	}
}

func checkArchivedHistory(t *testing.T, b bucket.Bucket) {
	var archived migrate.Result
	check(t, history.NewArchive(b).Read(t.Context(), "gone", func(docs []history.ArchivedDocument) bool {
		for _, d := range docs {
			archived.Documents = append(archived.Documents, migrate.Document{Kind: d.Kind, Name: d.Name, Body: d.Body})
		}
		return true
	}))
	checkNothingIgnored(t, archived)
	for _, kind := range []string{history.KindTransition.Name, history.KindPolicyChange.Name} {
		if !slices.ContainsFunc(archived.Documents, func(d migrate.Document) bool { return d.Kind == kind }) {
			t.Errorf("the archive has no %s", kind)
		}
	}
}

// checkEvidence expects the probes and the 20 successful requests of a recording.
func checkEvidence(t *testing.T, b bucket.Bucket, incarnation string) {
	replay := must(evidence.NewArchive(b, incarnation).Load(t.Context(), 0))
	var probes, requests, leaders int
	for tick := range replay.Ticks {
		if time.Unix(tick.Number, 0).Year() != 2027 {
			t.Fatalf("tick %d is not from the year of the recording", tick.Number)
		}
		if tick.NewLeader {
			leaders++
		}
		for _, x := range tick.Instances {
			if x.Instance == 0 || x.Instance > replay.MaxID() {
				t.Errorf("instance %d is not between 1 and %d", x.Instance, replay.MaxID())
			}
			probes += len(x.Evidence.Probes)
			for _, o := range x.Evidence.Outcomes {
				requests += int(o.OK)
			}
		}
	}
	if probes < 10 || requests != 20 || leaders == 0 {
		t.Errorf("the evidence has %d probes, %d requests and %d new leaders", probes, requests, leaders)
	}
}
