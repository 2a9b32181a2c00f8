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

	"github.com/fairlead-platform/fairlead/internal/deploy/host/process"
	"github.com/fairlead-platform/fairlead/internal/deploy/host/statedir"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

func TestASecondProcessOnTheHostsFolderIsRefused(t *testing.T) {
	dir := t.TempDir()
	f, err := openStateDir(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	_, err = openStateDir(dir, slog.New(slog.DiscardHandler))
	if !errors.Is(err, errcode.Conflict) || !strings.Contains(err.Error(), fmt.Sprint(os.Getpid())) {
		t.Errorf("second process: %v, want a conflict that names %d", err, os.Getpid())
	}
	marker, err := loadMarker(f)
	if err != nil {
		t.Fatal(err)
	}
	f.Close()
	again, err := openStateDir(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatalf("after the first has ended: %v", err)
	}
	defer again.Close()
	if got, err := loadMarker(again); err != nil || got != marker {
		t.Errorf("the folder's marker changed from %q to %q", marker, got)
	}
}

func TestWhatAKilledHostHadBegunToWriteIsRemoved(t *testing.T) {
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
			t.Errorf("%s is still there: %v", name, err)
		}
	}
}

func TestARecordThatCannotBeReadStopsNothingElse(t *testing.T) {
	f, err := openStateDir(t.TempDir(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := f.Write(slotFile("good.0"), slotRecord{Restarts: 3, Assignment: service.Assignment{Slot: "good.0"}}); err != nil {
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
		t.Errorf("the bad record was not put aside: %v", err)
	}
}

func digestOf(b []byte) string {
	sum := sha256.Sum256(b)
	return "sha256:" + hex.EncodeToString(sum[:])
}

func TestAnArtifactIsFetchedOnceAndRunsFromItsCopy(t *testing.T) {
	content := []byte("#!/bin/sh\n")
	var mu sync.Mutex
	fetched := 0
	a := &artifactCache{dir: t.TempDir(), fetch: func(_ context.Context, _ string, to io.Writer) error {
		mu.Lock()
		defer mu.Unlock()
		fetched++
		_, err := to.Write(content)
		return err
	}}
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			path, err := a.get(t.Context(), digestOf(content))
			if err != nil {
				t.Error(err)
				return
			}
			if _, err := process.FindCommand(path, "", ""); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if _, err := a.get(t.Context(), digestOf(content)); err != nil || fetched != 1 {
		t.Errorf("fetched %d times, %v", fetched, err)
	}
}

func TestAnArtifactOfAnotherDigestIsRefusedAndNotKept(t *testing.T) {
	a := &artifactCache{dir: t.TempDir(), fetch: func(_ context.Context, _ string, to io.Writer) error {
		_, err := to.Write([]byte("something else"))
		return err
	}}
	for _, digest := range []string{digestOf([]byte("wanted")), "sha256:../../etc/passwd", "md5:00", ""} {
		if _, err := a.get(t.Context(), digest); err == nil {
			t.Errorf("artifact %q was taken", digest)
		}
	}
	left, err := os.ReadDir(a.dir)
	if err != nil || len(left) != 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestArtifactsInUseAreKeptAndOthersCollected(t *testing.T) {
	a := &artifactCache{dir: t.TempDir()}
	for _, name := range []string{"used", "unused"} {
		if err := os.WriteFile(filepath.Join(a.dir, name), nil, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := a.collect(nil, time.Now().Add(-time.Hour)); err != nil {
		t.Fatal(err)
	}
	if left, _ := os.ReadDir(a.dir); len(left) != 2 {
		t.Fatalf("%d are left of 2 that were used just now", len(left))
	}
	if err := a.collect(map[string]bool{"sha256:used": true}, time.Now().Add(time.Hour)); err != nil {
		t.Fatal(err)
	}
	if left, _ := os.ReadDir(a.dir); len(left) != 1 || left[0].Name() != "used" {
		t.Errorf("left: %v", left)
	}
}
