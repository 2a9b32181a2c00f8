package telemetry

import (
	"strings"
	"testing"
)

func TestNewLogger_EscapesWhatCommandsATerminal(t *testing.T) {
	const unsafe = "\x1b\u009b\u202e"
	for _, format := range []string{"text", "json"} {
		var out strings.Builder
		log, err := NewLogger(&out, format, "")
		if err != nil {
			t.Fatal(err)
		}
		log.Info(unsafe, "path", unsafe)
		if strings.ContainsAny(out.String(), unsafe) || strings.Count(out.String(), `\u202e`) != 2 {
			t.Errorf("%s: wrote %q", format, &out)
		}
	}
}
