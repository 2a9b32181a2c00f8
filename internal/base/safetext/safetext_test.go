package safetext

import (
	"encoding/json"
	"strings"
	"testing"
)

const (
	unsafe   = "\x00\a\r\x1b\x7f\u0085\u009b\u061c\u200f\u2028\u2029\u202e\u2066"
	harmless = "é 竿 שלום 👩\u200d🔬"
)

func TestLinesAndLine(t *testing.T) {
	const escaped = `\x00\x07\x0d\x1b\x7f\u0085\u009b\u061c\u200f\u2028\u2029\u202e\u2066`
	if got, want := Lines(harmless+unsafe+"\n\t\x9b"), harmless+escaped+"\n\t\ufffd"; got != want {
		t.Errorf("Lines() = %q, want %q", got, want)
	}
	if got, want := Line(harmless+unsafe+"\n\t"), harmless+escaped+`\n\t`; got != want {
		t.Errorf("Line() = %q, want %q", got, want)
	}
}

func TestJSONWriter_KeepsTheValue(t *testing.T) {
	var out strings.Builder
	const text = harmless + `\` + unsafe
	if err := json.NewEncoder(JSONWriter{&out}).Encode(map[string]string{text: text}); err != nil {
		t.Fatal(err)
	}
	var got map[string]string
	if err := json.Unmarshal([]byte(out.String()), &got); err != nil || got[text] != text {
		t.Errorf("%s decodes to %q, %v", &out, got, err)
	}
	if strings.ContainsAny(out.String(), unsafe) || !strings.Contains(out.String(), harmless) {
		t.Errorf("wrote %q", &out)
	}
}
