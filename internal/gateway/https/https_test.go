package https

import (
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fairlead-platform/fairlead/internal/testutil/tlstest"
)

const day = 24 * time.Hour

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func newPair(t *testing.T, lifetime time.Duration, names ...string) (p KeyPair) {
	p.CertFile, p.KeyFile = tlstest.Files(t, lifetime, names...)
	return p
}

func start(t *testing.T, files ...KeyPair) *Manager {
	m, err := New(Config{Files: files, Log: slog.New(slog.DiscardHandler), Hosts: func() map[string]string {
		return map[string]string{"shop.example.com": "shop", "shop.localhost": "shop"}
	}})
	must(t, err)
	t.Cleanup(m.Start(&net.TCPAddr{Port: 443}))
	return m
}

func TestNew_RejectsBadFiles(t *testing.T) {
	good, truncated := newPair(t, day), newPair(t, day)
	leaf, err := os.ReadFile(truncated.CertFile)
	must(t, err, os.WriteFile(truncated.CertFile, append(leaf, leaf[:100]...), 0o600))
	for name, pair := range map[string]KeyPair{
		"missing":         {good.CertFile + ".missing", good.KeyFile},
		"empty":           {os.DevNull, os.DevNull},
		"swapped":         {good.KeyFile, good.CertFile},
		"wrong key":       {good.CertFile, truncated.KeyFile},
		"expired":         newPair(t, -time.Second),
		"truncated chain": truncated,
	} {
		_, err := New(Config{Files: []KeyPair{good, pair}})
		if err == nil || !strings.Contains(err.Error(), pair.CertFile) {
			t.Errorf("%s: got %v, want an error that names the file", name, err)
		}
	}
}

func TestManager_SelectsByServerName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := start(t, newPair(t, day, "first.test"), newPair(t, day, "*.example.com"),
			newPair(t, day, "shop.example.com"), newPair(t, time.Second, "expired.example.com"))
		time.Sleep(2 * time.Second)
		for name, want := range map[string]string{
			"SHOP.example.com":      "shop.example.com",
			"v2---shop.example.com": "*.example.com",
			"expired.example.com":   "*.example.com",
			"a.b.example.com":       "first.test",
			"":                      "first.test",
		} {
			cert, _ := m.TLSConfig().GetCertificate(&tls.ClientHelloInfo{ServerName: name})
			if got := cert.Leaf.DNSNames[0]; got != want {
				t.Errorf("certificate for %q = %s, want %s", name, got, want)
			}
		}
		if !m.Covers("*.example.com") || m.Covers("a.b.example.com") {
			t.Error("a wildcard certificate must cover its own name, and only one label")
		}
	})
}

func TestManager_ReloadsFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, link := time.Now(), filepath.Join(t.TempDir(), "current")
		version := func(days time.Duration) KeyPair { return newPair(t, days*day, "shop.example.com") }
		v1, v2, v3 := version(1), version(2), version(3)
		must(t, os.Symlink(filepath.Dir(v1.CertFile), link))
		m := start(t, KeyPair{link + "/cert.pem", link + "/key.pem"})
		check := func(step string, wait, days time.Duration, wantError bool) {
			t.Helper()
			time.Sleep(wait)
			synctest.Wait()
			r := m.Refresh()
			if len(r.Certificates) != 1 || !r.Certificates[0].NotAfter.Equal(began.Add(days*day)) || (r.ReloadError != "") != wantError {
				t.Fatalf("%s: got %+v, want version %d and error = %t", step, r, days, wantError)
			}
			if m.Refresh() != r {
				t.Errorf("%s: an unchanged report was replaced", step)
			}
		}
		must(t, os.Remove(link), os.Symlink(filepath.Dir(v2.CertFile), link))
		check("swapped link", time.Second, 2, false)
		must(t, os.Rename(v3.CertFile, v2.CertFile))
		check("half replaced", time.Second, 2, false)
		check("still half replaced", time.Minute, 2, true)
		must(t, os.Rename(v3.KeyFile, v2.KeyFile))
		check("replaced", time.Second, 3, false)
		must(t, os.Remove(link))
		check("deleted", time.Minute, 3, true)

		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(m)
		metrics, err := registry.Gather()
		must(t, err)
		expiry, failures := metrics[0].Metric[0].GetGauge(), metrics[1].Metric[0].GetCounter()
		if int64(expiry.GetValue()) != began.Add(3*day).Unix() || failures.GetValue() != 2 {
			t.Errorf("metrics = %v, want the expiry of version 3 and 2 failures", metrics)
		}
	})
}

func TestManager_LogsEachChangeOnce(t *testing.T) {
	var log strings.Builder
	pair := newPair(t, day)
	m, err := New(Config{Files: []KeyPair{pair}, Log: slog.New(slog.NewTextHandler(&log, nil))})
	must(t, err)
	check := func(step, level string, errs ...error) {
		t.Helper()
		must(t, errs...)
		log.Reset()
		for range toleratedFailures + 2 {
			m.reloadFiles()
		}
		if got := log.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "level="+level) {
			t.Errorf("%s: logged %q, want one %s line", step, got, level)
		}
	}
	backup, next := pair.CertFile+".old", newPair(t, day)
	check("missing", "ERROR", os.Rename(pair.CertFile, backup))
	check("junk", "ERROR", os.WriteFile(pair.CertFile, []byte("junk"), 0o600))
	check("restored", "INFO", os.Rename(backup, pair.CertFile))
	check("renewed", "INFO", os.Rename(next.CertFile, pair.CertFile), os.Rename(next.KeyFile, pair.KeyFile))
}
