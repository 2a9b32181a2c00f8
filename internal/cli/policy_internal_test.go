package cli

import (
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

func TestDecodeErrorText(t *testing.T) {
	for input, want := range map[string]string{
		`{"typo":1}`:          `unknown field "typo"`,
		`{"service":1}`:       `service must be a quoted string, got 1`,
		`{"generation":"2s"}`: `generation must be a whole number without a unit, got "2s"`,
		`{"hostNames":"a"}`:   `a field has the wrong type near "a"`,
	} {
		err := protojson.Unmarshal([]byte(input), &fairleadv1.GetStatusResponse{})
		if got := decodeErrorText(err); got != want {
			t.Errorf("%s: got %q, want %q", input, got, want)
		}
	}
}
