package daemon

import (
	"strings"
	"testing"
)

func TestAccessLog_EscapesWhatCommandsATerminal(t *testing.T) {
	var out strings.Builder
	newAccessLog(&out).Info("request", "user_agent", "\u009b2J\u202e")
	if !strings.Contains(out.String(), `"user_agent":"\u009b2J\u202e"`) {
		t.Errorf("wrote %q", &out)
	}
}
