package backup

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/fairlead-platform/fairlead/internal/access/carotation"
	"github.com/fairlead-platform/fairlead/internal/access/users"
	"github.com/fairlead-platform/fairlead/internal/backup/backupfile"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/fsutil"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
	"github.com/fairlead-platform/fairlead/internal/base/kind"
	"github.com/fairlead-platform/fairlead/internal/bucket/dir"
	"github.com/fairlead-platform/fairlead/internal/control/audit"
	"github.com/fairlead-platform/fairlead/internal/control/keyring"
	"github.com/fairlead-platform/fairlead/internal/control/leader"
	"github.com/fairlead-platform/fairlead/internal/control/table/tabletest"
	"github.com/fairlead-platform/fairlead/internal/deploy/artifact"
	"github.com/fairlead-platform/fairlead/internal/deploy/secret"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/region/peering"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/records"
	"github.com/fairlead-platform/fairlead/internal/store/sqlite"
	"github.com/fairlead-platform/fairlead/view"
)

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// dataDir holds the state of a control plane.
type dataDir string

func (d dataDir) path(name string) string { return filepath.Join(string(d), name) }

// open returns the state in d, which it creates if necessary.
func (d dataDir) open(t *testing.T, regionName string) (_ *Source, stop func()) {
	db := must(sqlite.Open(sqlite.Options{Path: d.path("store.db")}))
	ca, b := must(identity.OpenCA(d.path("ca"), identity.CAOptions{})), must(dir.Open(d.path("bucket")))
	s := &Source{
		Store: audit.Store{Store: db}, Scanner: db, Bucket: b, CA: ca, Keyring: &keyring.Keyring{Path: d.path("key"), Store: db},
		Region: must(peering.EnsureRegion(t.Context(), db, regionName)),
	}
	stop = func() { _ = errors.Join(db.Close(), ca.Close(), b.Close()) }
	t.Cleanup(stop)
	return s, stop
}

func (d dataDir) restore(t *testing.T, file *backupfile.File, edit func(*Target)) error {
	restorer := must(sqlite.OpenRestorer(t.Context(), d.path("store.db")))
	defer restorer.Close()
	target := Target{Store: restorer, CADir: d.path("ca"), SecretKeyFile: d.path("key"), MarkerFile: d.path("marker"), Operator: "ann"}
	if edit != nil {
		edit(&target)
	}
	r := must(Verify(t.Context(), file))
	if err := r.Check(t.Context(), target); err != nil {
		return err
	}
	b := must(dir.Open(d.path("bucket")))
	defer b.Close()
	return r.Apply(t.Context(), target, b)
}

func replace(t *Target) { t.Replace = true }

func create(t *testing.T, s *Source) *backupfile.File {
	var out bytes.Buffer
	//lint:ignore SA1019 users have X25519 keys, and age does not mix those with post-quantum ones
	key := must(age.GenerateX25519Identity())
	check(s.Create(t.Context(), &out, key.Recipient(), false))
	return must(backupfile.Open(bytes.NewReader(out.Bytes()), int64(out.Len()), key))
}

func write(t *testing.T, s store.Store, kindName, name string, value any) uint64 {
	var tx records.Tx
	records.Put(&tx, kind.Of[any]{Name: kindName}, name, 0, value)
	check(tx.Commit(t.Context(), s))
	return tx.Sequence
}

func rotate(ca *identity.CA) { check(ca.Adopt(must(ca.NextRoots(ca.Roots())))) }

func digestOf(content string) string { return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte(content))) }

func TestBackup_RebuildsRegion(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	old, _ := dataDir(t.TempDir()).open(t, "eu")
	version := write(t, old.Store, "future-kind", "x", "value")
	write(t, old.Store, leader.Kind.Name, "epoch", map[string]int{"number": 7})
	for _, program := range []string{"used", "lost"} {
		write(t, old.Store, service.KindRevision.Name, program, service.Revision{Template: workload.Template{Source: digestOf(program)}})
	}
	blobs := map[string]string{artifact.BlobName(digestOf("used")): "used", "audit/1": "segment", artifact.BlobName(digestOf("unused")): "unused"}
	for name, content := range blobs {
		must(old.Bucket.Put(ctx, name, strings.NewReader(content), true))
	}
	sealed := must(old.Keyring.Seal(ctx, []byte("hunter2"), nil))
	rotate(old.CA)
	file := create(t, old)
	if missing := must(Verify(ctx, file)).MissingArtifacts; !slices.Equal(missing, []string{digestOf("lost")}) {
		t.Errorf("missing artifacts = %v", missing)
	}

	d := dataDir(t.TempDir())
	check(d.restore(t, file, func(t *Target) { t.Shared = true }))
	check(CheckFinished(d.path("marker")))
	s, _ := d.open(t, "eu")
	if doc := must(s.Store.Get(ctx, store.Key{Kind: "future-kind", Name: "x"})); doc.Version != version || s.Store.Incarnation() != old.Store.Incarnation() {
		t.Errorf("the version or the incarnation changed: %+v", doc)
	}
	if string(must(s.Keyring.Open(sealed, nil))) != "hunter2" || !bytes.Equal(s.CA.Bundle(), old.CA.Bundle()) || must(carotation.RecordedCA(ctx, s.Store)) != old.CA.Origin() {
		t.Error("the keys were not restored")
	}
	if got := must(s.Bucket.List(ctx, "", "")); len(got) != 2 {
		t.Errorf("bucket = %v, want the used artifact and the segment", got)
	}
	if epoch, _, _, _ := records.Get(ctx, s.Store, leader.Kind, "epoch"); epoch.Number != 1007 {
		t.Errorf("epoch = %d, want 1007", epoch.Number)
	}
	if log := must(records.List(ctx, s.Store, audit.Kind, "")); len(log) != 1 || log[0].Action != "RestoreBackup" || log[0].Actor != "operator/ann" {
		t.Errorf("audit records = %+v", log)
	}
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

func TestCreate_IsAuditedBeforeAnythingIsSent(t *testing.T) {
	t.Parallel()
	s, _ := dataDir(t.TempDir()).open(t, "eu")
	ctx, _ := audit.NewRecorder(s.Store, nil).Begin(t.Context(), audit.Record{Action: "CreateBackup"}, true)
	check(s.Create(ctx, writerFunc(func(p []byte) (int, error) {
		if len(must(records.List(ctx, s.Store, audit.Kind, ""))) != 1 {
			return 0, errors.New("data was sent before the call was recorded")
		}
		return len(p), nil
		//lint:ignore SA1019 users have X25519 keys, and age does not mix those with post-quantum ones
	}), must(age.GenerateX25519Identity()).Recipient(), true))
}

func TestCreate_FailsWithoutSecretKey(t *testing.T) {
	t.Parallel()
	s, _ := dataDir(t.TempDir()).open(t, "eu")
	must(s.Keyring.Seal(t.Context(), nil, nil))
	check(os.Remove(s.Keyring.Path))
	//lint:ignore SA1019 users have X25519 keys, and age does not mix those with post-quantum ones
	err := s.Create(t.Context(), io.Discard, must(age.GenerateX25519Identity()).Recipient(), true)
	if errcode.ReasonOf(err) != keyring.ReasonKeyUnreadable {
		t.Errorf("Create = %v, want %s", err, keyring.ReasonKeyUnreadable)
	}
}

func TestRestore_RefusesOtherTargets(t *testing.T) {
	t.Parallel()
	own, us, otherEU := dataDir(t.TempDir()), dataDir(t.TempDir()), dataDir(t.TempDir())
	s, stop := own.open(t, "eu")
	must(s.Keyring.Seal(t.Context(), nil, nil))
	file := create(t, s)
	rotate(s.CA)
	stop()
	for d, name := range map[dataDir]string{us: "us", otherEU: "eu"} {
		s, stop := d.open(t, name)
		must(s.Keyring.Seal(t.Context(), nil, nil))
		check(carotation.RecordCA(t.Context(), s.Store, s.CA.Origin()))
		stop()
	}
	for i, tc := range []struct {
		dir  dataDir
		edit func(*Target)
		want string
	}{
		{own, nil, ReasonNotEmpty},
		{own, func(t *Target) { t.Replace, t.Region = true, "us" }, ReasonOtherRegion},
		{us, replace, ReasonOtherRegion},
		{otherEU, replace, ReasonOtherCA},
		{otherEU, func(t *Target) { t.Replace, t.Shared, t.CADir = true, true, own.path("ca") }, ReasonOtherCA},
		{own, func(t *Target) { t.Replace, t.SecretKeyFile = true, us.path("key") }, ReasonOtherKey},
	} {
		before := must(os.ReadFile(tc.dir.path("store.db")))
		if err := tc.dir.restore(t, file, tc.edit); errcode.ReasonOf(err) != tc.want {
			t.Errorf("case %d: %v, want %s", i, err, tc.want)
		}
		if !bytes.Equal(before, must(os.ReadFile(tc.dir.path("store.db")))) || CheckFinished(tc.dir.path("marker")) != nil {
			t.Errorf("case %d changed the data", i)
		}
	}
	check(own.restore(t, file, replace))
	if s, _ := own.open(t, "eu"); s.CA.Roots().Version != 1 {
		t.Error("the restore undid a later CA rotation")
	}
}

// interruptedRestorer fails before or after it has replaced the store.
type interruptedRestorer struct {
	store.Restorer
	commit bool
}

func (r interruptedRestorer) Replace(ctx context.Context, s store.Snapshot) error {
	if r.commit {
		check(r.Restorer.Replace(ctx, s))
	}
	return errors.New("interrupted")
}

func TestRestore_InterruptedRunBlocksStartAndCanBeRepeated(t *testing.T) {
	t.Parallel()
	old, _ := dataDir(t.TempDir()).open(t, "eu")
	write(t, old.Store, "thing", "x", json.RawMessage("1"))
	file := create(t, old)
	for _, commit := range []bool{false, true} {
		d := dataDir(t.TempDir())
		err := d.restore(t, file, func(t *Target) { t.Store = interruptedRestorer{t.Store, commit} })
		if blocked := CheckFinished(d.path("marker")); err == nil || errcode.ReasonOf(blocked) != ReasonUnfinished {
			t.Fatalf("restore = %v, and CheckFinished = %v", err, blocked)
		}
		check(d.restore(t, file, nil))
		check(CheckFinished(d.path("marker")))
		if err := d.restore(t, file, nil); errcode.ReasonOf(err) != ReasonNotEmpty {
			t.Errorf("repeating a finished restore: %v, want %s", err, ReasonNotEmpty)
		}
		s, _ := d.open(t, "eu")
		must(s.Store.Get(t.Context(), store.Key{Kind: "thing", Name: "x"}))
	}
}

func TestCorruptArtifact_FailsBackupAndIsRestored(t *testing.T) {
	t.Parallel()
	ctx, d, digest := t.Context(), dataDir(t.TempDir()), digestOf("program")
	s, stop := d.open(t, "eu")
	write(t, s.Store, service.KindRevision.Name, "web-00001", service.Revision{Template: workload.Template{Source: digest}})
	must(s.Bucket.Put(ctx, artifact.BlobName(digest), strings.NewReader("program"), true))
	file := create(t, s)
	must(s.Bucket.Put(ctx, artifact.BlobName(digest), strings.NewReader("damaged"), false))
	//lint:ignore SA1019 users have X25519 keys, and age does not mix those with post-quantum ones
	err := s.Create(ctx, io.Discard, must(age.GenerateX25519Identity()).Recipient(), false)
	if !errors.Is(err, artifact.ErrCorrupt) || !strings.Contains(err.Error(), digest) || !strings.Contains(err.Error(), "web-00001") {
		t.Errorf("Create = %v, want an error that names the artifact and its revision", err)
	}
	stop()
	check(d.restore(t, file, replace))
	s, _ = d.open(t, "eu")
	check(artifact.Verify(ctx, s.Bucket, digest))
}

func TestRestore_DoesNotReuseSecretVersions(t *testing.T) {
	t.Parallel()
	set := func(s *Source, name, value string) int {
		secrets := secret.Store{Records: s.Store, Keyring: s.Keyring}
		result, _, err := secrets.Set(t.Context(), "", name, workload.SecretValues{"key": []byte(value)}, service.Author{})
		check(err)
		return result.Latest
	}
	s, _ := dataDir(t.TempDir()).open(t, "eu")
	set(s, "db", "first")
	for _, added := range []string{"a", "b"} { // the second backup is of a restored region
		file := create(t, s)
		lost := map[string]int{"db": set(s, "db", "lost"), added: set(s, added, "lost")}
		d := dataDir(t.TempDir())
		check(d.restore(t, file, nil))
		s, _ = d.open(t, "eu")
		for name, version := range lost {
			if got := set(s, name, "new "+added); got <= version {
				t.Errorf("secret %s has version %d after the restore, and had %d before", name, got, version)
			}
		}
	}
}

func TestRestore_KeepsLaterUserNumbersReserved(t *testing.T) {
	t.Parallel()
	d := dataDir(t.TempDir())
	s, stop := d.open(t, "eu")
	write(t, s.Store, service.KindUserNumber.Name, service.UserNumberCluster, map[string]string{"ID": "a"})
	file := create(t, s)
	write(t, s.Store, service.KindUserNumber.Name, "7", map[string]string{"workload": "pay"})
	stop()
	check(d.restore(t, file, replace))
	s, _ = d.open(t, "eu")
	if _, err := s.Store.Get(t.Context(), store.Key{Kind: service.KindUserNumber.Name, Name: "7"}); err != nil {
		t.Errorf("a number that was allocated after the backup: %v", err)
	}
}

func TestRestore_KeepsLaterRotationsAndPeerRemovals(t *testing.T) {
	t.Parallel()
	d := dataDir(t.TempDir())
	s, stop := d.open(t, "eu")
	export := func(to ...string) any { return map[string]any{"spec": map[string]any{"to": to}} }
	write(t, s.Store, peering.KindRemoval.Name, "before", "ap") // and then peered again
	for _, region := range []string{"ap", "us"} {
		write(t, s.Store, "peer", region, struct{}{})
		write(t, s.Store, "peer-state", region, struct{}{})
		write(t, s.Store, "peer-view", region+"/pay", struct{}{})
		write(t, s.Store, "peer-token", region, map[string]string{"region": region})
		write(t, s.Store, peering.KindExport.Name, region, export(region))
	}
	write(t, s.Store, peering.KindExport.Name, "both", export("ap", "us"))
	file := create(t, s)
	write(t, s.Store, peering.KindRemoval.Name, "after", "us")
	rotation := &carotation.Manager{Store: tabletest.Open(t, s.Store), Keyring: s.Keyring, CA: s.CA, Log: slog.New(slog.DiscardHandler)}
	check(rotation.Rotate(t.Context(), s.CA.Fingerprint()))
	for range 2 {
		stop()
		check(os.Remove(d.path("ca/roots.json"))) // a read-only directory never had it
		check(d.restore(t, file, replace))
		s, stop = d.open(t, "eu")
		rotation.Store, rotation.Keyring, rotation.CA = tabletest.Open(t, s.Store), s.Keyring, s.CA
		if check(rotation.Sync(t.Context())); s.CA.Roots().Version != 1 {
			t.Fatalf("CA version = %d, want 1", s.CA.Roots().Version)
		}
		docs, _, err := s.Store.List(t.Context(), store.Query{})
		check(err)
		kept := map[string]int{}
		for _, doc := range docs {
			kept[strings.TrimSuffix(doc.Name, "/pay")]++
		}
		both, _, _, err := records.Get(t.Context(), s.Store, peering.KindExport, "both")
		if kept["ap"] != 5 || kept["us"] != 0 || !slices.Equal(both.Spec.GetTo(), []string{"ap"}) {
			t.Errorf("records by name: %v; shared export: %v, %v", kept, both.Spec, err)
		}
	}
}

func TestVerify_ReportsTrustedRoots(t *testing.T) {
	t.Parallel()
	s, _ := dataDir(t.TempDir()).open(t, "eu")
	for _, want := range []int{1, 2, 2, 1} {
		if got := must(Verify(t.Context(), create(t, s))).Roots; len(got) != want || got[0] != s.CA.Fingerprint() {
			t.Errorf("phase %s: roots = %v, want %d starting with %s", s.CA.Roots().Phase(), got, want, s.CA.Fingerprint())
		}
		rotate(s.CA)
	}
}

func TestRestore_RemovesTemporaryKeyFiles(t *testing.T) {
	t.Parallel()
	s, _ := dataDir(t.TempDir()).open(t, "eu")
	must(s.Keyring.Seal(t.Context(), nil, nil))
	d := dataDir(t.TempDir())
	check(os.Mkdir(d.path("ca"), 0o700))
	files := map[string][]byte{"ca/.new-1": nil, ".new-2": must(os.ReadFile(s.Keyring.Path)), ".new-3": []byte("of another role")}
	for name, content := range files {
		check(os.WriteFile(d.path(name), content, 0o600))
	}
	check(d.restore(t, create(t, s), nil))
	for name := range files {
		if _, err := os.Stat(d.path(name)); (err == nil) != (name == ".new-3") {
			t.Errorf("Stat(%s) = %v", name, err)
		}
	}
}

func TestRestore_KeepsLaterFactsAndListsTheRest(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		survivor         string
		revoked, trusted string
	}{
		{"nothing", "", "token a1, token a2, token a3, token b1, peer ap, peer us, root"},
		{"disk", "a1", "token a2, token a3, token b1, peer ap, peer us, root"},
		{"bucket", "a1 a2 b1", "token a3, peer ap, retired root"},
		{"store", "a1 a2 b1", ""},
	} {
		ctx, old, d := t.Context(), dataDir(t.TempDir()), dataDir(t.TempDir())
		s, stop := old.open(t, "eu")
		for name, ids := range map[string][]string{"ann": {"a1", "a2", "a3"}, "bob": {"b1"}} {
			u := users.User{Name: name, Tokens: []users.Token{{ID: "expired"}}}
			for _, id := range ids {
				u.Tokens = append(u.Tokens, users.Token{ID: id, ExpiresAt: time.Now().Add(time.Hour)})
			}
			write(t, s.Store, "account", name, u)
		}
		write(t, s.Store, "peer", "ap", struct{}{})
		write(t, s.Store, "peer", "us", struct{}{})
		file := create(t, s)
		later := time.Now().Add(time.Second)
		log := []audit.Record{
			{Action: "RemovePeer", Object: "ap", Time: later.Add(-time.Hour), Committed: true},
			{Action: "RevokeUserToken", Object: "a3", Time: later},
		}
		for _, r := range []audit.Record{
			{Action: "RevokeUserToken", Object: "a1"},
			{Action: "Logout", Credential: "a2"},
			{Action: "DeleteResource", Object: "user/bob"},
			{Action: "RemovePeer", Object: "us"},
			{Action: "RetireCA"},
			{Action: "Join", Actor: "host/new"},
			{Action: "Join", Actor: "host/gone"},
			{Action: "RetireHost", Object: "gone"},
		} {
			r.Time, r.Committed = later, true
			log = append(log, r)
		}
		switch tc.survivor {
		case "disk":
			check(fsutil.WriteJSON(d.path("ended"), map[string]time.Time{"a1": later}))
		case "bucket":
			putSegment(t, d, log)
		case "store":
			for i, r := range log {
				write(t, s.Store, audit.Kind.Name, fmt.Sprint(i), r)
			}
			write(t, s.Store, service.KindGateway.Name, "new", service.Gateway{Name: "new", Serving: view.Version{Counter: 9}})
			d = old
		}
		stop()

		r, restorer, b := must(Verify(ctx, file)), must(sqlite.OpenRestorer(ctx, d.path("store.db"))), must(dir.Open(d.path("bucket")))
		check(r.Apply(ctx, Target{
			Store: restorer, CADir: d.path("ca"), SecretKeyFile: d.path("key"), MarkerFile: d.path("marker"), EndedTokensFile: d.path("ended"),
		}, b))
		check(errors.Join(restorer.Close(), b.Close()))
		s, _ = d.open(t, "eu")
		var revoked, trusted []string
		for _, u := range must(records.List(ctx, s.Store, kind.Of[users.User]{Name: "account"}, "")) {
			for _, token := range u.Tokens {
				if token.Revoked {
					revoked = append(revoked, token.ID)
				}
			}
		}
		for _, x := range r.Trusted {
			text := strings.TrimSuffix(x.Kind+" "+x.Name, " "+r.CA)
			if x.Retired {
				text = "retired " + text
			}
			trusted = append(trusted, text)
		}
		if strings.Join(revoked, " ") != tc.revoked || strings.Join(trusted, ", ") != tc.trusted {
			t.Errorf("with %s, the restore revoked %q and lists %q", tc.survivor, revoked, trusted)
		}
		_, peerErr := s.Store.Get(ctx, store.Key{Kind: "peer", Name: "us"})
		hosts := must(records.List(ctx, s.Store, service.KindHost, ""))
		if hasLog := tc.survivor == "bucket" || tc.survivor == "store"; (peerErr != nil) != hasLog || (len(hosts) == 1) != hasLog {
			t.Errorf("with %s, the removed peer gives %v, and the hosts are %v", tc.survivor, peerErr, hosts)
		}
		gateways := must(records.List(ctx, s.Store, service.KindGateway, ""))
		if (len(gateways) == 1 && gateways[0].Serving.IsZero()) != (tc.survivor == "store") {
			t.Errorf("with %s, the gateways are %v", tc.survivor, gateways)
		}
	}
}

// putSegment seals records in d's bucket.
func putSegment(t *testing.T, d dataDir, log []audit.Record) {
	var content bytes.Buffer
	w := gzip.NewWriter(&content)
	check(json.NewEncoder(w).Encode(struct{}{}))
	for _, r := range log {
		check(json.NewEncoder(w).Encode(r))
	}
	check(w.Close())
	b, id := must(dir.Open(d.path("bucket"))), strings.Repeat("7", 26)
	name := fmt.Sprintf("audit/%09d/%012d-%s-%[3]s-%x.jsonl.gz.until-2999-01-01", 0, 1, id, sha256.Sum256(content.Bytes()))
	must(b.Put(t.Context(), name, &content, true))
	check(b.Close())
}
