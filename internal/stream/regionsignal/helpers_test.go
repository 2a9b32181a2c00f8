package regionsignal

import (
	"crypto/ed25519"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/schema/federation"
)

var manual = federation.RegionSignal{Reason: "test"}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newKey(locations ...string) *KeyFile {
	k := &KeyFile{SignalSources: federation.SignalSources{Federation: "prod", Locations: locations}, Regions: []string{"ap", "eu", "us"}}
	k.Generate()
	return k
}

// newWriter returns a Writer that has its own copy of the key file.
func newWriter(t *testing.T, k *KeyFile) *Writer {
	t.Helper()
	path := filepath.Join(t.TempDir(), "key")
	check(t, k.Create(path))
	w, err := OpenWriter(path)
	check(t, err)
	return w
}

func tempPath(t *testing.T) string { return filepath.Join(t.TempDir(), "signal") }

func signalOf(sequence uint64, off ...string) federation.Signal {
	s := federation.Signal{Sequence: sequence, Regions: map[string]federation.RegionSignal{}}
	for _, name := range off {
		s.Regions[name] = federation.RegionSignal{Off: true, OffSequence: sequence}
	}
	return s
}

// signed returns a document, which need not be valid.
func signed(t testing.TB, k *KeyFile, s federation.Signal) []byte {
	t.Helper()
	content, err := sign(Document{k.Federation, k.Regions, s}, ed25519.NewKeyFromSeed(k.PrivateKey))
	check(t, err)
	return content
}

func put(t *testing.T, path string, content []byte) {
	t.Helper()
	check(t, os.WriteFile(path, content, 0o600))
}

func wantSignal(t *testing.T, got federation.Signal, sequence uint64, off ...string) {
	t.Helper()
	if got.Sequence != sequence || !slices.Equal(OffRegions(got), off) {
		t.Fatalf("got signal %d with %v off, want %d with %v off", got.Sequence, OffRegions(got), sequence, off)
	}
}

func wantProblems(t *testing.T, readings []Reading, want ...Problem) {
	t.Helper()
	var got []Problem
	for _, r := range readings {
		got = append(got, ProblemOf(r.Err))
	}
	if !slices.Equal(got, want) {
		t.Fatalf("got problems %q, want %q: %s", got, want, Describe(readings))
	}
}

// testLocation checks a kind of location through a Writer and a reader. The address must be unused.
func testLocation(t *testing.T, address string, conditionalWrites bool) {
	k := newKey(address)
	w, reader := newWriter(t, k), newDocumentSource(address, k.SignalSources)
	wantProblems(t, []Reading{reader.poll(t.Context())}, Missing)
	first, err := w.Publish(t.Context(), PublishOptions{})
	if err != nil {
		t.Fatal(err, first.Writes)
	}
	// These documents have the same size, and are written within a second.
	for sequence := uint64(2); sequence < 6; sequence++ {
		_, err = w.Publish(t.Context(), PublishOptions{})
		check(t, err)
		wantSignal(t, reader.poll(t.Context()).Document.Signal, sequence)
		wantSignal(t, reader.poll(t.Context()).Document.Signal, sequence)
	}
	outdated := reader.last
	_, err = w.TurnOff(t.Context(), "eu", manual)
	check(t, err)
	wantSignal(t, reader.poll(t.Context()).Document.Signal, 6, "eu")
	if !conditionalWrites {
		return
	}
	for _, previous := range []stored{outdated, {}} {
		if err := reader.location.write(t.Context(), []byte("x"), previous); err != errModified {
			t.Errorf("write after version %q: got %v, want %v", previous.version, err, errModified)
		}
	}
}
