package host

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/process"
	"github.com/fairlead-platform/fairlead/internal/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func TestStateDir_IsLocked(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	f, err := openStateDir(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	_, err = openStateDir(dir, slog.New(slog.DiscardHandler))
	if !errors.Is(err, errcode.Conflict) || !strings.Contains(err.Error(), fmt.Sprint(os.Getpid())) {
		t.Errorf("second process: %v, want a conflict that names %d", err, os.Getpid())
	}
	hostID, err := loadHostID(f)
	if err != nil {
		t.Fatal(err)
	}
	f.Close()
	restarted, err := openStateDir(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatalf("cannot reopen after Close: %v", err)
	}
	defer restarted.Close()
	if got, err := loadHostID(restarted); err != nil || got != hostID {
		t.Errorf("the marker changed from %q to %q", hostID, got)
	}
}

func TestStateDir_RemovesTemporaryFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	f, err := openStateDir(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	f.Close()
	var started []string
	for _, d := range []string{"", dirSlots, dirInstances, dirArtifacts} {
		name := filepath.Join(dir, d, ".new-123456")
		if err := os.WriteFile(name, []byte("half"), 0o600); err != nil {
			t.Fatal(err)
		}
		started = append(started, name)
	}
	if f, err = openStateDir(dir, slog.New(slog.DiscardHandler)); err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for _, name := range started {
		if _, err := os.Stat(name); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s was not removed: %v", name, err)
		}
	}
}

func TestStateDir_SkipsCorruptRecord(t *testing.T) {
	t.Parallel()
	f, err := openStateDir(t.TempDir(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := f.Write(slotFile("good.0"), slotRecord{Restarts: 3, Assignment: workload.Assignment{Slot: "good.0"}}); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(f.Path(slotFile("bad.0")), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	got, corrupt, err := statedir.ReadAll[slotRecord](f, dirSlots)
	if err != nil || !corrupt["bad.0"] || len(got) != 1 || got["good.0"].Restarts != 3 {
		t.Errorf("read %v, %v", got, err)
	}
	if _, err := os.Stat(f.Path(slotFile("bad.0")) + ".bad"); err != nil {
		t.Errorf("the corrupt record was not renamed: %v", err)
	}
}

func digestOf(b []byte) string {
	sum := sha256.Sum256(b)
	return "sha256:" + hex.EncodeToString(sum[:])
}

func TestArtifactCache_FetchesOnce(t *testing.T) {
	t.Parallel()
	content := []byte("#!/bin/sh\n")
	var mu sync.Mutex
	fetched := 0
	a := newArtifactCache(t.TempDir(), func(_ context.Context, _ string, to io.Writer) error {
		mu.Lock()
		defer mu.Unlock()
		fetched++
		_, err := to.Write(content)
		return err
	}, slog.New(slog.DiscardHandler))
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			path, err := a.get(t.Context(), digestOf(content))
			if err != nil {
				t.Error(err)
				return
			}
			if _, err := process.FindCommand(path, "", "", nil); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if _, err := a.get(t.Context(), digestOf(content)); err != nil || fetched != 1 {
		t.Errorf("fetched %d times, %v", fetched, err)
	}
}

func TestArtifactCache_RejectsWrongDigest(t *testing.T) {
	t.Parallel()
	a := newArtifactCache(t.TempDir(), func(_ context.Context, _ string, to io.Writer) error {
		_, err := to.Write([]byte("something else"))
		return err
	}, slog.New(slog.DiscardHandler))
	for _, digest := range []string{digestOf([]byte("wanted")), "sha256:../../etc/passwd", "md5:00", ""} {
		if _, err := a.get(t.Context(), digest); err == nil {
			t.Errorf("artifact %q was accepted", digest)
		}
	}
	left, err := os.ReadDir(a.dir)
	if err != nil || len(left) != 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestArtifactCache_CollectsUnused(t *testing.T) {
	t.Parallel()
	a := newArtifactCache(t.TempDir(), nil, slog.New(slog.DiscardHandler))
	for _, name := range []string{"used", "unused"} {
		if err := os.WriteFile(filepath.Join(a.dir, name), nil, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := a.deleteUnused(nil, time.Now().Add(-time.Hour)); err != nil {
		t.Fatal(err)
	}
	if left, _ := os.ReadDir(a.dir); len(left) != 2 {
		t.Fatalf("%d recently used artifacts remain, want 2", len(left))
	}
	if err := a.deleteUnused(map[string]bool{"sha256:used": true}, time.Now().Add(time.Hour)); err != nil {
		t.Fatal(err)
	}
	if left, _ := os.ReadDir(a.dir); len(left) != 1 || left[0].Name() != "used" {
		t.Errorf("remaining artifacts = %v, want only the one in use", left)
	}
}
