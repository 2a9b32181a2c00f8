package enroll

import (
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/identity"
)

// Rejoining requires a token that is bound to the name.
func TestHint_IncludesRoleAndName(t *testing.T) {
	const want = "fairlead token create --role host --name h1"
	for _, file := range []string{"", "token"} {
		if hint := (Config{Role: identity.Host, Name: "h1", TokenFile: file}).joinTokenHint(); !strings.Contains(hint, "`"+want+"`") {
			t.Errorf("the hint is %q", hint)
		}
	}
	none := &Enroller{cfg: Config{Role: identity.Host, Name: "h1"}}
	if hint := errcode.HintOf(none.joinOnce(t.Context())); !strings.Contains(hint, "`"+want+"`") {
		t.Errorf("the hint is %q", hint)
	}
}
