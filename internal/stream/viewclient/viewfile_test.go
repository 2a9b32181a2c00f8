package viewclient

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/stream/cachefile"
	"github.com/fairlead-platform/fairlead/view"
)

// fullSnapshot returns a snapshot that sets every endpoint field.
func fullSnapshot(t testing.TB) ServiceSnapshot {
	t.Helper()
	var s ServiceSnapshot
	s.Received.Endpoints = make([]view.Endpoint, 2)
	for i := range s.Received.Endpoints {
		v := reflect.ValueOf(&s.Received.Endpoints[i]).Elem()
		for f := range v.NumField() {
			switch x := v.Field(f); x.Kind() {
			case reflect.String:
				x.SetString(v.Type().Field(f).Name + string(rune('a'+i)))
			case reflect.Int, reflect.Int32:
				x.SetInt(int64(1000*i + f))
			case reflect.Bool:
				x.SetBool(i == 0)
			default:
				t.Fatalf("field %s has an unsupported kind", v.Type().Field(f).Name)
			}
		}
		s.Received.Endpoints[i].Verdict, s.Received.Endpoints[i].Unrecognized = view.Degraded, "\xa8\x06\x01"
	}
	s.Received.Epoch = view.Epoch{Incarnation: "i", Number: 1}
	s.Received.Name, s.Received.Version = "a/b", view.Version{Region: "r", Incarnation: "i", Epoch: 1, Counter: 2}
	s.Received.Zones = []view.ZoneStatus{{Group: "g", DegradedConfidence: true, Counted: 3, InRotation: 1}}
	s.KeptEndpoints = []view.Endpoint{{ID: "kept", Weight: 1000}}
	s.NackReason, s.HighestVersions = "because", []view.Version{s.Received.Version}
	viewdiff.StoreDigest(&s.Received, nil)
	return s
}

func TestViewFile_RoundTripsEveryEndpointField(t *testing.T) {
	want := fullSnapshot(t)
	b, err := viewFile.Encode(want)
	if err != nil {
		t.Fatal(err)
	}
	var got lazyView
	if err := errors.Join(viewFile.Decode(b, &got), got.decode()); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, got.ServiceSnapshot); diff != "" {
		t.Error(diff)
	}
	if len(want.Received.Endpoints) != 2 {
		t.Error("Encode modified its input")
	}
}

func TestViewFile_EarlierFormatIsSetAside(t *testing.T) {
	dir := t.TempDir()
	want := fullSnapshot(t)
	want.Received.Name = "a"
	b, err := cachefile.Format{Magic: viewFile.Magic, Description: viewFile.Description, Version: 1}.Encode(want)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "a.view"), b, 0o600); err != nil {
		t.Fatal(err)
	}
	h, err := Open(Config{Name: "g", Dir: dir, Servers: []string{"127.0.0.1:1"}})
	if err != nil {
		t.Fatal(err)
	}
	if v := h.View("a"); v != nil || len(h.Status().Warnings) == 0 {
		t.Errorf("view %+v, warnings %q; want no view and a warning", v, h.Status().Warnings)
	}
}

// FuzzViewFileBody checks that decoding never panics and that decoded views round-trip.
func FuzzViewFileBody(f *testing.F) {
	b, err := marshalView(fullSnapshot(f))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Add(b[:len(b)-1])
	f.Add([]byte{2, '{', '}', 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f})
	f.Fuzz(func(t *testing.T, body []byte) {
		var s lazyView
		if unmarshalView(body, &s) != nil || s.decode() != nil {
			return
		}
		b, err := marshalView(s.ServiceSnapshot)
		if err != nil {
			t.Fatal(err)
		}
		var repeated lazyView
		if err := errors.Join(unmarshalView(b, &repeated), repeated.decode()); err != nil {
			t.Fatal(err)
		}
		if len(repeated.Received.Endpoints) != len(s.Received.Endpoints) {
			t.Fatalf("%d endpoints became %d", len(s.Received.Endpoints), len(repeated.Received.Endpoints))
		}
	})
}
