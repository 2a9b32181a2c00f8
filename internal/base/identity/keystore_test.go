package identity

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
)

func TestKeystore_InterruptedJoinReusesToken(t *testing.T) {
	a := newCA(t, time.Now)
	token, rec := mustNewToken(t, Host, "")
	m := newTokenMap(rec)
	dir := t.TempDir()
	var csrs [][]byte
	for range 2 { // the first process crashes before installing the certificate
		k := must[*Keystore](t)(OpenKeystore(dir))
		if k.Joined() {
			t.Fatal("Joined = true before Install")
		}
		csrs = append(csrs, must[[]byte](t)(k.NewCSR()))
	}
	var cert []byte
	for _, csr := range csrs {
		id := must[ID](t)(redeem(t, m, JoinRequest{Token: token, Role: Host, Name: "h", CSR: csr}))
		cert = must[[]byte](t)(a.Sign(csr, id))
	}
	k := must[*Keystore](t)(OpenKeystore(dir, ForRole(Host)))
	if err := k.Install(cert, a.Bundle()); err != nil {
		t.Fatal(err)
	}
	again := must[*Keystore](t)(OpenKeystore(dir))
	if id, err := again.ID(); err != nil || id.String() != "spiffe://fairlead/host/h" || !again.Joined() {
		t.Errorf("%v, %v", id, err)
	}
	if got := credential.Fingerprint(again.current.Bundle[0]); got != a.Fingerprint() {
		t.Errorf("fingerprint = %s, want %s", got, a.Fingerprint())
	}
	if got := must[[]byte](t)(again.Bundle()); string(got) != string(a.Bundle()) {
		t.Error("the bundle changed")
	}
	checkPrivate(t, dir)
}

func TestKeystore_RenewalIsDueAtOneThird(t *testing.T) {
	k := newKeystore(t, time.Now)
	if _, err := k.Current(); !errors.Is(err, ErrNotJoined) {
		t.Error("Current did not return ErrNotJoined")
	}
	k = newRole(t, newCA(t, time.Now), Host, "h", time.Now)
	if d := time.Until(k.current.RenewAt()); d > DefaultLifetime/3 || d < DefaultLifetime/3-time.Hour {
		t.Errorf("due in %v", d)
	}
}

func TestInstall_RejectsMismatchedFiles(t *testing.T) {
	a, other := newCA(t, time.Now), newCA(t, time.Now)
	k := newRole(t, a, Host, "h", time.Now)
	before := k.current
	sign := func(a *CA, k *Keystore, role Role, name string) []byte {
		return must[[]byte](t)(a.Sign(must[[]byte](t)(k.NewCSR()), ID{DefaultTrustDomain, role, name}))
	}
	good := sign(a, k, Host, "h")
	for name, c := range map[string]struct{ cert, bundle []byte }{
		"wrong key":            {sign(a, newKeystore(t, time.Now), Host, "h"), a.Bundle()},
		"wrong name":           {sign(a, k, Host, "i"), a.Bundle()},
		"wrong role":           {sign(a, k, Gateway, "h"), a.Bundle()},
		"bundle of another CA": {good, other.Bundle()},
		"cert from another CA": {sign(other, k, Host, "h"), a.Bundle()},
		"no cert":              {nil, a.Bundle()},
		"no bundle":            {good, nil},
		"leaf as the bundle":   {good, good},
		"noise":                {append(good[:len(good):len(good)], "x"...), a.Bundle()},
	} {
		if err := k.Install(c.cert, c.bundle); err == nil {
			t.Errorf("%s: installed", name)
		}
	}
	if k.current != before || must[*Keystore](t)(OpenKeystore(k.dir)).current.Leaf.SerialNumber.Cmp(before.Leaf.SerialNumber) != 0 {
		t.Error("a rejected Install changed the identity")
	}
	wrong := must[*Keystore](t)(OpenKeystore(t.TempDir(), ForRole(Host)))
	if err := a.Issue(wrong, ID{DefaultTrustDomain, Gateway, "g"}); !errors.Is(err, credential.ErrWrongRole) {
		t.Errorf("Issue for another role = %v, want ErrWrongRole", err)
	}
	if err := newKeystore(t, time.Now).Install(good, a.Bundle()); err == nil {
		t.Error("installed without a key")
	}
}

func TestKeystore_RejoinReplacesCA(t *testing.T) {
	k := newRole(t, newCA(t, time.Now), Host, "h", time.Now)
	next := newCA(t, time.Now)
	if err := next.Issue(k, must[ID](t)(k.ID())); err != nil {
		t.Fatal(err)
	}
	if got := credential.Fingerprint(k.current.Bundle[0]); got != next.Fingerprint() {
		t.Error("the CA was not replaced")
	}
}

// corruptions returns functions that corrupt a keystore directory.
func corruptions(t *testing.T, a *CA) map[string]func(dir string) error {
	t.Helper()
	write := func(name, text string) func(string) error {
		return func(dir string) error { return os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600) }
	}
	return map[string]func(dir string) error{
		"empty key":          write(fileKey, ""),
		"invalid key":        write(fileKey, "noise"),
		"empty identity":     write(fileIdentity, ""),
		"noise":              write(fileIdentity, "noise"),
		"missing CA":         func(dir string) error { return truncateAfterFirst(filepath.Join(dir, fileIdentity)) },
		"wrong key":          write(fileKey, string(anotherKey(t))),
		"missing key":        func(dir string) error { return os.Remove(filepath.Join(dir, fileKey)) },
		"truncated identity": func(dir string) error { return os.Truncate(filepath.Join(dir, fileIdentity), 300) },
		"missing leaf":       write(fileIdentity, string(a.Bundle())),
	}
}

func TestOpenKeystore_ExplainsCorruptFiles(t *testing.T) {
	a := newCA(t, time.Now)
	for name, corrupt := range corruptions(t, a) {
		k := newRole(t, a, Host, "h", time.Now)
		if err := corrupt(k.dir); err != nil {
			t.Fatal(err)
		}
		_, err := OpenKeystore(k.dir)
		if err == nil || !strings.Contains(err.Error(), "join again with a new token") {
			t.Errorf("%s: %v", name, err)
		}
	}
	k := newRole(t, a, Host, "h", time.Now)
	if err := os.Chmod(filepath.Join(k.dir, fileKey), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := OpenKeystore(k.dir); err == nil || !strings.Contains(err.Error(), "chmod 600") {
		t.Errorf("OpenKeystore with a world-readable key = %v, want a chmod hint", err)
	}
}

func TestOpenKeystore_ResetIfCorruptKeepsBackup(t *testing.T) {
	a := newCA(t, time.Now)
	for name, corrupt := range corruptions(t, a) {
		dir := newRole(t, a, Host, "h", time.Now).dir
		if err := corrupt(dir); err != nil {
			t.Fatal(err)
		}
		var reported error
		k, err := OpenKeystore(dir, ResetIfCorrupt(func(err error) { reported = err }))
		if err != nil || reported == nil || !strings.Contains(reported.Error(), " to *.damaged") || k.Joined() {
			t.Errorf("%s: OpenKeystore = %v, reported %v", name, err, reported)
			continue
		}
		if err := a.Issue(k, ID{TrustDomain: a.TrustDomain(), Role: Host, Name: "h"}); err != nil {
			t.Errorf("%s: Issue = %v", name, err)
		}
		if again, err := OpenKeystore(dir); err != nil || !again.Joined() {
			t.Errorf("%s: the new identity was not persisted: %v", name, err)
		}
		if backups, err := filepath.Glob(filepath.Join(dir, "*"+damagedExt)); err != nil || len(backups) == 0 {
			t.Errorf("%s: no backup files: %v, %v", name, backups, err)
		}
	}
}

func anotherKey(t *testing.T) []byte {
	t.Helper()
	key, err := credential.NewKey()
	if err != nil {
		t.Fatal(err)
	}
	return key.PEM
}

func truncateAfterFirst(path string) error {
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	const end = "-----END CERTIFICATE-----\n"
	first, _, _ := strings.Cut(string(content), end)
	return os.WriteFile(path, []byte(first+end), 0o600)
}

func TestKeystore_InterruptedWriteKeepsIdentity(t *testing.T) {
	k := newRole(t, newCA(t, time.Now), Host, "h", time.Now)
	// Simulate a crash before the rename.
	if err := os.WriteFile(filepath.Join(k.dir, "."+fileIdentity+"-123"), []byte("half"), 0o600); err != nil {
		t.Fatal(err)
	}
	again := must[*Keystore](t)(OpenKeystore(k.dir))
	if !again.current.Leaf.Equal(k.current.Leaf) {
		t.Error("the identity changed")
	}
}
