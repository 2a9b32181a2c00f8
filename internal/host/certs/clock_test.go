package certs

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

func TestRefresh_RecoversWhenClockIsCorrected(t *testing.T) {
	offset, updates := 11*24*time.Hour, 0
	ca, err := identity.OpenCA(t.TempDir(), identity.CAOptions{Now: func() time.Time { return time.Now().Add(offset) }})
	if err != nil {
		t.Fatal(err)
	}
	defer ca.Close()
	m := &Manager{
		Dir: t.TempDir(), Connected: func() bool { return true }, Log: slog.New(slog.DiscardHandler),
		Renewed: func(context.Context, Instance) error { updates++; return nil },
	}
	m.Issuer.Issue = func(_ context.Context, holder Holder, csr []byte) (cert, bundle []byte, err error) {
		cert, err = ca.Sign(csr, identity.ID{TrustDomain: ca.TrustDomain(), Role: identity.Service, Name: holder.Service})
		return cert, ca.Bundle(), err
	}
	inst := Instance{ID: "i", Holder: Holder{Service: "web"}, Dir: t.TempDir()}
	m.Install(t.Context(), inst)
	ahead := time.Now().Add(offset)
	offset = 0
	for range 2 {
		m.Refresh(t.Context(), map[Holder][]Instance{inst.Holder: {inst}})
		// The time of a file says nothing about which copy is newer.
		if err := os.Chtimes(filepath.Join(m.CacheDir(inst.Holder), credential.FileCert), ahead, ahead); err != nil {
			t.Fatal(err)
		}
	}
	if own, err := credential.Open(inst.CertDir()); err != nil || own.Due() || updates != 1 {
		t.Errorf("the instance got %d updates (%v), want one with a valid certificate", updates, err)
	}
}

func TestInstall_GivesConcurrentStartsOneCertificate(t *testing.T) {
	ca, err := identity.OpenCA(t.TempDir(), identity.CAOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer ca.Close()
	m := &Manager{Dir: t.TempDir(), Connected: func() bool { return true }, Log: slog.New(slog.DiscardHandler)}
	old, late := Holder{Service: "old"}, Instance{ID: "i", Holder: Holder{Service: "web"}, Dir: t.TempDir()}
	m.Issuer.Issue = func(_ context.Context, holder Holder, csr []byte) (cert, bundle []byte, err error) {
		if holder == old { // another start has got as far as its key
			err = cmp.Or(os.Mkdir(m.CacheDir(late.Holder), 0o700), os.WriteFile(filepath.Join(m.CacheDir(late.Holder), credential.FileKey), nil, 0o600))
		}
		cert, signErr := ca.Sign(csr, identity.ID{TrustDomain: ca.TrustDomain(), Role: identity.Service, Name: holder.Service})
		return cert, ca.Bundle(), cmp.Or(err, signErr)
	}
	m.Refresh(t.Context(), map[Holder][]Instance{old: nil})
	if kept, _ := credential.Exists(m.CacheDir(late.Holder)); !kept {
		t.Error("Refresh deleted a certificate that is newer than its list of instances")
	}
	m.Install(t.Context(), late)
	if _, err := credential.Load(late.CertDir()); err != nil {
		t.Errorf("the instance starts without a certificate: %v", err)
	}
}
