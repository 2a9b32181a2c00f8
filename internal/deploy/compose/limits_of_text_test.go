package compose

import (
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
)

func TestIsCompose_ParsesNothingBeyondTheLimits(t *testing.T) {
	text := []byte("services: [" + strings.Repeat("a,", userfile.MaxValues) + "]")
	isCompose := true
	if allocations := testing.AllocsPerRun(1, func() { isCompose = IsCompose(text) }); isCompose || allocations > 1000 {
		t.Errorf("IsCompose() = %t, with %.0f allocations", isCompose, allocations)
	}
}
