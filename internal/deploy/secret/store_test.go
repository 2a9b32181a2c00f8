package secret

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

type fixture struct {
	*Store
	t *testing.T
}

func newFixture(t *testing.T) fixture {
	st := memory.Open(memory.Options{})
	keys := &keyring.Keyring{Path: filepath.Join(t.TempDir(), "key"), Store: st}
	return fixture{&Store{Records: st, Keyring: keys}, t}
}

// set stores a version of the secret "db", and returns its number.
func (f fixture) set(url string) int {
	f.t.Helper()
	values := workload.SecretValues{"url": []byte(url), "admin": []byte("root")}
	s, _, err := f.Set(f.t.Context(), "", "db", values, service.Author{})
	must(f.t, err)
	return s.Latest
}

func using(version int) workload.Template {
	ref := workload.SecretRef{Name: "db", Key: "url", Env: "URL", ResolvedVersion: version}
	return workload.Template{Secrets: []workload.SecretRef{ref}}
}

// deployTx returns an uncommitted deploy of a service that uses version 1.
func (f fixture) deployTx(name string) *records.Tx {
	tx := new(records.Tx)
	must(f.t, f.Claim(f.t.Context(), tx, using(1)))
	records.Put(tx, service.KindDesired, name, 0, service.Desired{Service: name, Template: using(1)})
	return tx
}

// addRevision stores a revision that uses version 1.
func (f fixture) addRevision(state service.RevisionState, slots ...service.Slot) {
	var tx records.Tx
	r := service.Revision{Name: "web-00001", Service: "web", State: state, Template: using(1), Slots: slots}
	records.Put(&tx, service.KindRevision, r.Name, 0, r)
	must(f.t, tx.Commit(f.t.Context(), f.Records))
}

func TestResolve(t *testing.T) {
	f := newFixture(t)
	f.set("one")
	f.set("two")
	f.set("two") // adds no version
	for _, c := range []struct {
		ref  workload.SecretRef
		want int
		err  error
	}{
		{workload.SecretRef{Name: "db", Key: "url", ResolvedVersion: 1}, 2, nil},
		{workload.SecretRef{Name: "db", Key: "url", Version: 1}, 1, nil},
		{workload.SecretRef{Name: "db", Key: "url", Version: 3}, 0, errcode.NotFound},
		{workload.SecretRef{Name: "db", Key: "other"}, 0, errcode.NotFound},
		{workload.SecretRef{Name: "other"}, 0, errcode.NotFound},
		{workload.SecretRef{Name: "db", Key: "other", Optional: true, ResolvedVersion: 1}, 0, nil},
	} {
		c.ref.Env = "URL"
		got, err := f.Resolve(t.Context(), workload.Template{Secrets: []workload.SecretRef{c.ref}})
		if !errors.Is(err, c.err) || got.Secrets[0].ResolvedVersion != c.want {
			t.Errorf("Resolve(%+v) = %+v, %v; want version %d, %v", c.ref, got.Secrets, err, c.want, c.err)
		}
	}
}

func TestSet_KeepsRecentAndReferencedVersions(t *testing.T) {
	f := newFixture(t)
	f.addRevision(service.RevisionRetired)
	for i := range RetainedVersions + 2 {
		f.set(fmt.Sprint(i))
	}
	for version, want := range map[int]error{1: nil, 2: errcode.NotFound, 3: nil} {
		if _, err := f.decrypt(t.Context(), "db", version); !errors.Is(err, want) {
			t.Errorf("version %d: got %v, want %v", version, err, want)
		}
	}
}

func TestDelete_DoesNotReuseVersions(t *testing.T) {
	f := newFixture(t)
	f.set("one")
	f.addRevision(service.RevisionRetired)
	if stopped, err := f.Delete(t.Context(), "db"); err != nil || len(stopped) != 1 {
		t.Fatalf("Delete = %v, %v; want one stopped revision", stopped, err)
	}
	if version := f.set("one"); version != 2 {
		t.Errorf("the new secret has version %d, want 2", version)
	}
	if err := f.Claim(t.Context(), new(records.Tx), using(1)); !errors.Is(err, errcode.NotFound) {
		t.Errorf("Claim of the deleted version = %v, want NotFound", err)
	}
}

// racingStore calls beforeApply ahead of each commit.
type racingStore struct {
	store.Store
	beforeApply func()
}

func (s racingStore) Apply(ctx context.Context, tx store.Transaction) (store.Result, error) {
	s.beforeApply()
	return s.Store.Apply(ctx, tx)
}

func TestDelete_RacesWithDeploy(t *testing.T) {
	t.Run("delete commits first", func(t *testing.T) {
		f := newFixture(t)
		f.set("one")
		deploy := f.deployTx("web")
		_, err := f.Delete(t.Context(), "db")
		must(t, err)
		if err := deploy.Commit(t.Context(), f.Records); store.AsConflict(err) == nil {
			t.Errorf("deploy = %v, want a conflict", err)
		}
	})
	t.Run("deploys commit first", func(t *testing.T) {
		f := newFixture(t)
		f.set("one")
		web, shop := f.deployTx("web"), f.deployTx("shop")
		deleter := Store{Records: racingStore{f.Records, func() {
			must(t, errors.Join(web.Commit(t.Context(), f.Records), shop.Commit(t.Context(), f.Records)))
		}}}
		if _, err := deleter.Delete(t.Context(), "db"); !errors.Is(err, errcode.Conflict) {
			t.Errorf("Delete = %v, want Conflict", err)
		}
	})
}

func TestAuthorize_AllowsOnlyReferencedValues(t *testing.T) {
	f := newFixture(t)
	f.addRevision(service.RevisionServing, service.Slot{Host: "h1"})
	for _, c := range []struct {
		host, key string
		version   int
		want      error
	}{
		{"h1", "url", 1, nil},
		{"h2", "url", 1, errcode.Forbidden},
		{"h1", "url", 2, errcode.Forbidden},
		{"h1", "url", 0, errcode.Forbidden},
		{"h1", "admin", 1, errcode.Forbidden},
		{"h1", "", 1, errcode.Forbidden},
	} {
		sel := workload.SecretSelector{Name: "db", Version: c.version, Key: c.key}
		if err := f.Authorize(t.Context(), c.host, sel); !errors.Is(err, c.want) {
			t.Errorf("Authorize(%s, %v) = %v, want %v", c.host, sel, err, c.want)
		}
	}
}

func TestLostKey_IsReportedAndRecoverable(t *testing.T) {
	f := newFixture(t)
	f.set("one")
	must(t, os.Remove(f.Keyring.Path))
	if _, err := f.Resolve(t.Context(), using(0)); !errcode.HasReason(err, keyring.ReasonKeyUnreadable) {
		t.Errorf("Resolve = %v, want %s", err, keyring.ReasonKeyUnreadable)
	}
	alerts := f.Alerts(t.Context(), service.Desired{Template: using(1)})
	if len(alerts) != 1 || alerts[0].Reason != "SecretUnavailable" {
		t.Errorf("alerts = %v, want SecretUnavailable", alerts)
	}
	_, err := f.Resolve(t.Context(), workload.Template{})
	must(t, err)
	must(t, f.Keyring.Replace(t.Context()))
	f.set("one")
	_, err = f.Resolve(t.Context(), using(0))
	must(t, err)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestSet_KeepsTheNamespace(t *testing.T) {
	f := newFixture(t)
	for _, namespace := range []string{"prod", "", "staging", "prod"} {
		values := workload.SecretValues{"url": []byte(namespace)}
		_, added, err := f.Set(t.Context(), namespace, "db", values, service.Author{})
		if want := namespace != "staging"; added != want || (err == nil) != want {
			t.Errorf("Set in %q = %v, %v", namespace, added, err)
		}
	}
}

func TestPrepareRestore_SkipsNumbersAndKeepsRecentVersions(t *testing.T) {
	f := newFixture(t)
	for i := range RetainedVersions {
		f.set(fmt.Sprint(i))
	}
	// The same backup is restored twice.
	for _, c := range []struct {
		age  time.Duration
		want int
	}{{0, 1021}, {time.Minute, 1081}} {
		must(t, PrepareRestore(t.Context(), f.Records, RetainedVersions, c.age))
		if got := f.set(c.age.String()); got != c.want {
			t.Errorf("version after %s = %d, want %d", c.age, got, c.want)
		}
	}
	if s, err := f.Get(t.Context(), "db"); err != nil || len(s.Versions) != RetainedVersions {
		t.Errorf("Get = %+v, %v; want %d versions", s, err, RetainedVersions)
	}
}
