package host

import (
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestSession_AssignmentWaitsForTheSlotsThatItReplaces(t *testing.T) {
	t.Parallel()
	var s session
	for _, step := range []struct {
		command  string
		waitsFor int
	}{
		{`{"assign": {"slot": "a"}}`, 0},
		{`{"assign": {"slot": "b"}}`, 0},
		{`{"assign": {"slot": "c", "replaces": [{"slot": "a"}, {"slot": "b"}]}}`, 2},
		{`{"stop": {"slot": "a"}}`, 1},
		{`{"assign": {"slot": "d", "replaces": [{"slot": "d"}]}}`, 0},
	} {
		cmd := new(pb.HostCommand)
		if err := protojson.Unmarshal([]byte(step.command), cmd); err != nil {
			t.Fatal(err)
		}
		earlier, finish := s.sequence(cmd)
		defer finish()
		if len(earlier) != step.waitsFor {
			t.Errorf("%s waits for %d commands, want %d", step.command, len(earlier), step.waitsFor)
		}
	}
}
