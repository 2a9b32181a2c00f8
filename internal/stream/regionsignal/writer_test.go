package regionsignal

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
	"github.com/fairlead-platform/fairlead/internal/testutil/porttest"
)

// documentServer stores one document, and honors conditional requests.
type documentServer struct {
	mu          sync.Mutex
	content     []byte
	version     int
	notModified int
	beforePut   []byte // another writer's document, which is stored just before the next PUT
}

func (s *documentServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	put := r.Method == http.MethodPut
	if put && s.beforePut != nil {
		s.content, s.beforePut, s.version = s.beforePut, nil, s.version+1
	}
	etag := strconv.Quote(strconv.Itoa(s.version))
	switch {
	case put && (r.Header.Get("If-Match") == etag || r.Header.Get("If-None-Match") == "*" && s.content == nil):
		s.content, _ = io.ReadAll(r.Body)
		s.version++
	case put:
		w.WriteHeader(http.StatusPreconditionFailed)
	case s.content == nil:
		w.WriteHeader(http.StatusNotFound)
	case r.Header.Get("If-None-Match") == etag:
		s.notModified++
		w.WriteHeader(http.StatusNotModified)
	default:
		w.Header().Set("ETag", etag)
		_, _ = w.Write(s.content)
	}
}

func serve(t *testing.T, h http.Handler) string {
	server := httptest.NewServer(h)
	t.Cleanup(server.Close)
	return server.URL
}

func TestLocation_File(t *testing.T) { testLocation(t, tempPath(t), true) }

func TestLocation_HTTP(t *testing.T) {
	server := &documentServer{}
	testLocation(t, serve(t, server), true)
	if server.notModified == 0 {
		t.Error("the reader sent no ETag")
	}
}

func wantCode(t *testing.T, err error, want errcode.Code) {
	t.Helper()
	if errcode.CodeOf(err) != want {
		t.Fatalf("got %v, want code %s", err, want)
	}
}

func TestWriter_RefusesBadChanges(t *testing.T) {
	path := tempPath(t)
	k := newKey(path)
	w := newWriter(t, k)
	_, err := w.TurnOff(t.Context(), "eu", manual)
	wantCode(t, err, errcode.Conflict) // nothing has been published
	put(t, path, signed(t, k, signalOf(3, "eu", "us")))
	for region, entry := range map[string]federation.RegionSignal{"ap": manual, "mars": manual, "eu": {}} {
		_, err = w.TurnOff(t.Context(), region, entry)
		wantCode(t, err, errcode.Invalid)
	}
	_, err = w.Publish(t.Context(), PublishOptions{After: 1 << 40})
	wantCode(t, err, errcode.Invalid)
	wantSignal(t, Read(t.Context(), k.SignalSources)[0].Document.Signal, 3, "eu", "us")
}

func TestWriter_ContinuesFromNewestAndReportsFailures(t *testing.T) {
	stale, newest, forged := tempPath(t), tempPath(t), tempPath(t)
	k := newKey(stale, newest, forged, "http://"+porttest.Refusing(t).Address())
	put(t, stale, signed(t, k, signalOf(2)))
	put(t, newest, signed(t, k, signalOf(5, "us")))
	put(t, forged, signed(t, newKey(), signalOf(9)))
	w := newWriter(t, k)
	for _, wantChanged := range []bool{true, false} {
		r, err := w.TurnOff(t.Context(), "eu", manual)
		check(t, err)
		wantSignal(t, r.Document.Signal, 6, "eu", "us")
		if r.Changed != wantChanged || r.Writes[0].Err != nil || r.Writes[3].Err == nil {
			t.Errorf("got %+v", r)
		}
	}
	wantProblems(t, Read(t.Context(), k.SignalSources), "", "", "", Unreadable)
	r, err := w.TurnOn(t.Context(), "eu")
	check(t, err)
	if got := r.Document.Signal.Regions["eu"]; got.Off || got.OffSequence != 6 {
		t.Errorf("got %+v, want eu on with the sequence of its evacuation", got)
	}
}

func TestWriter_KeepsConcurrentChange(t *testing.T) {
	server := &documentServer{}
	k := newKey(serve(t, server), tempPath(t))
	server.content, server.beforePut = signed(t, k, signalOf(1)), signed(t, k, signalOf(2, "us"))
	r, err := newWriter(t, k).TurnOff(t.Context(), "eu", manual)
	check(t, err)
	wantSignal(t, r.Document.Signal, 3, "eu", "us")
	wantProblems(t, Read(t.Context(), k.SignalSources), "", "")
}

func TestWriter_AutomaticDoesNotReplaceManual(t *testing.T) {
	path := tempPath(t)
	k := newKey(path)
	put(t, path, signed(t, k, signalOf(1)))
	w, automatic := newWriter(t, k), federation.RegionSignal{Automatic: true, Reason: "alarm"}
	for i, entry := range []federation.RegionSignal{automatic, manual, automatic} {
		r, err := w.TurnOff(t.Context(), "eu", entry)
		check(t, err)
		if got := r.Document.Signal.Regions["eu"].Automatic; got != (i == 0) {
			t.Errorf("write %d: Automatic is %v", i, got)
		}
	}
}

func TestWriter_RecoversWithoutGoingBackwards(t *testing.T) {
	path := tempPath(t)
	k := newKey(path)
	put(t, path, signed(t, k, signalOf(7)))
	w := newWriter(t, k)
	_, err := w.TurnOff(t.Context(), "eu", manual)
	check(t, err)

	check(t, os.Remove(path))
	r, err := w.TurnOff(t.Context(), "us", manual)
	check(t, err)
	wantSignal(t, r.Document.Signal, 9, "eu", "us")

	k.PublicKeys = nil
	k.Generate()
	replacement := newWriter(t, k)
	_, err = replacement.Publish(t.Context(), PublishOptions{})
	wantCode(t, err, errcode.Conflict)
	r, err = replacement.Publish(t.Context(), PublishOptions{Adopted: &r.Document.Signal})
	check(t, err)
	wantSignal(t, r.Document.Signal, 10, "eu", "us")

	_, err = w.TurnOn(t.Context(), "eu")
	wantCode(t, err, errcode.Conflict) // the revoked key must not overwrite its successor's document
}

func TestInspect_ComparesWithLastWrite(t *testing.T) {
	path := tempPath(t)
	k := newKey(path)
	w := newWriter(t, k)
	_, err := w.Publish(t.Context(), PublishOptions{})
	check(t, err)
	_, err = w.TurnOff(t.Context(), "eu", manual)
	check(t, err)
	keyPath := strings.TrimSuffix(w.lastPath, lastSuffix)
	for _, c := range []struct {
		stored   federation.Signal
		problem  Problem
		sequence uint64
		off      string
	}{{signalOf(1), Stale, 2, "eu"}, {signalOf(2, "us"), Conflict, 2, "eu"}, {signalOf(3, "us"), "", 3, "us"}} {
		put(t, path, signed(t, k, c.stored))
		for _, file := range []string{keyPath, keyPath + PublicSuffix} {
			newest, readings := Inspect(t.Context(), k.SignalSources, file)
			wantProblems(t, readings, c.problem)
			wantSignal(t, newest.Signal, c.sequence, c.off)
		}
	}
}
