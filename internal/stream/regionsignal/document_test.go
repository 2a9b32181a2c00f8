package regionsignal

import (
	"bytes"
	"encoding/base64"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/schema/federation"
)

func TestVerify_RejectsForgedDocuments(t *testing.T) {
	k := newKey("/signal")
	earlier := signed(t, k, signalOf(1))
	k.Generate()
	elsewhere := *k
	elsewhere.Federation = "staging"
	valid := signed(t, k, signalOf(2, "eu"))
	parts, dot := bytes.Split(valid, []byte(".")), []byte(".")
	unsignedHeader := base64.RawURLEncoding.AppendEncode(nil, []byte(`{"alg":"none","typ":"`+documentType+`"}`))
	for name, c := range map[string]struct {
		content []byte
		want    Problem
	}{
		"valid":            {valid, ""},
		"earlier key":      {earlier, ""},
		"other key":        {signed(t, newKey(), signalOf(2, "eu")), Untrusted},
		"other payload":    {bytes.Join([][]byte{parts[0], bytes.Split(earlier, dot)[1], parts[2]}, dot), Untrusted},
		"no algorithm":     {bytes.Join([][]byte{unsignedHeader, parts[1], nil}, dot), Malformed},
		"other federation": {signed(t, &elsewhere, signalOf(2, "eu")), WrongFederation},
		"all off":          {signed(t, k, signalOf(2, "ap", "eu", "us")), AllOff},
		"unknown region":   {signed(t, k, signalOf(2, "mars")), Malformed},
		"no sequence":      {signed(t, k, signalOf(0)), Malformed},
		"empty":            {nil, Malformed},
		"too large":        {append(bytes.Repeat([]byte(" "), maxDocumentBytes), valid...), Malformed},
	} {
		if _, err := verify(c.content, k.SignalSources); ProblemOf(err) != c.want {
			t.Errorf("%s: got %q (%v), want %q", name, ProblemOf(err), err, c.want)
		}
	}
}

func FuzzVerify(f *testing.F) {
	k := newKey("/signal")
	f.Add(signed(f, k, signalOf(2, "eu")))
	f.Fuzz(func(t *testing.T, content []byte) {
		if d, err := verify(content, k.SignalSources); err == nil {
			wantSignal(t, d.Signal, 2, "eu")
		}
	})
}

func TestValidate_RejectsBadSources(t *testing.T) {
	type sources = federation.SignalSources
	arc := func(change func(*federation.ARCSource)) func(*sources) {
		return func(s *sources) {
			*s = sources{ARC: arcConfig(map[string]string{"us-west-2": "https://arc.example/v1"})}
			change(s.ARC)
		}
	}
	for name, change := range map[string]func(*sources){
		"no federation":  func(s *sources) { s.Federation = "" },
		"bad key":        func(s *sources) { s.PublicKeys = []string{"AAAA"} },
		"no location":    func(s *sources) { s.Locations = nil },
		"relative path":  func(s *sources) { s.Locations = []string{"signal"} },
		"password":       func(s *sources) { s.Locations = []string{"https://u:secret@a.example/s"} },
		"query":          func(s *sources) { s.Locations = []string{"https://a.example/s?token=secret"} },
		"no object":      func(s *sources) { s.Locations = []string{"s3://bucket"} },
		"duplicate":      func(s *sources) { s.Locations = []string{"/a", "/a"} },
		"both kinds":     func(s *sources) { s.ARC = arcConfig(nil) },
		"bad ARN":        arc(func(a *federation.ARCSource) { a.Controls["eu"] = "eu" }),
		"shared control": arc(func(a *federation.ARCSource) { a.Controls["eu"] = a.Controls["us"] }),
		"no endpoint":    arc(func(a *federation.ARCSource) { a.Endpoints = nil }),
	} {
		s := newKey("https://a.example/s").SignalSources
		change(&s)
		if err := Validate(s); errcode.CodeOf(err) != errcode.Invalid || bytes.Contains([]byte(err.Error()), []byte("secret@")) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}
