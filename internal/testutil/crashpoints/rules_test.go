package crashpoints_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/alert"
	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/testutil/crashpoints"
)

func TestRules_FireOnceAcrossProcesses(t *testing.T) {
	path := filepath.Join(t.TempDir(), "rules")
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	inner, crashes := memory.Open(memory.Options{}), 0
	process := func() store.Store {
		return crashpoints.NewRuleInjector(path).NewProcess(func() { crashes++ }).Store(inner)
	}
	n := 0
	apply := func(s store.Store) error {
		n++
		event := store.Write{Key: store.Key{Kind: alert.KindEvent.Name, Name: "hello." + string(rune('a'+n))}, Body: []byte(`{"reason":"StepDone","details":{"kind":"deploy","step":"routes"}}`)}
		saga := store.Write{Key: store.Key{Kind: service.KindSaga.Name, Name: "hello." + string(rune('a'+n))}, Body: []byte(`{}`)}
		_, err := s.Apply(t.Context(), store.Transaction{ID: event.Key.Name, Writes: []store.Write{saga, event}})
		return err
	}
	if err := apply(process()); err != nil {
		t.Fatalf("without a file: %v", err)
	}
	write(`[{"id":"r1","call":["event hello.","StepDone deploy routes"],"fault":"crash after"},{"id":"r2","call":["StepDone deploy finalize"],"fault":"crash before"}]`)
	if err := apply(process()); !errors.Is(err, crashpoints.ErrCrashed) || crashes != 1 {
		t.Errorf("Apply = %v, want one crash", err)
	}
	if err := apply(process()); err != nil || crashes != 1 {
		t.Errorf("next process: error %v, %d crashes; want nil, 1", err, crashes)
	}
	write(`[{"id":"r3","call":["StepDone deploy routes"],"fault":"error after","always":true}]`)
	for range 2 {
		if err := apply(process()); !errors.Is(err, crashpoints.ErrInjected) {
			t.Errorf("always: %v", err)
		}
	}
	write(`[{"id":"r4","call":["saga hello."],"fault":"late","delay":50000000}]`)
	started := time.Now()
	if err := apply(process()); err != nil || time.Since(started) < 50*time.Millisecond {
		t.Errorf("late: %v after %s", err, time.Since(started))
	}
	hits, err := os.ReadFile(path + ".hit")
	if err != nil || strings.Count(string(hits), "\n") != 4 || !strings.HasPrefix(string(hits), "r1 crash after at apply; saga hello.") {
		t.Errorf("unexpected hit file: %v\n%s", err, hits)
	}
}
