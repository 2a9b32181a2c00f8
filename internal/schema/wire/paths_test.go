package wire_test

import (
	"slices"
	"testing"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz"
	"github.com/fairlead-platform/fairlead/internal/schema/policy"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
	"github.com/fairlead-platform/fairlead/internal/schema/rules"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

func TestPaths_FieldsOfOlderReleasesAreClosed(t *testing.T) {
	p := policy.Policy{AllowedCallers: []string{"service/ops", "service/web"}, Paths: rules.Paths{{Path: "/admin", Callers: []string{"service/ops"}}}}
	v := &view.Service{Name: "api", Attributes: p.Published(authz.Allow)}
	v.Directory = []view.DirectoryEntry{{Name: "api", Callers: v.Callers, CallerPaths: v.CallerPaths, CallersOnAllPaths: v.CallersOnAllPaths}}
	sent := wire.ChangeProto(viewdiff.NewChange(nil, v), view.Epoch{})
	for _, old := range [][]string{sent.GetAttributes().GetAllowedCallers(), sent.GetAttributes().GetDirectory()[0].GetAllowedCallers()} {
		if !slices.Equal(old, []string{"service/ops"}) {
			t.Errorf("an older agent would allow %v on every path", old)
		}
	}
	if c, err := wire.Change(sent, "", view.Epoch{}); err != nil || !viewdiff.EqualAttributes(c.Attributes, &v.Attributes) {
		t.Errorf("received %+v, %v", c.Attributes, err)
	}

	route := wire.RouteProto(routing.Route{Service: "api", Visibility: routing.Public, Paths: p.Paths.Encode()})
	if route.GetVisibility() != pb.Visibility_VISIBILITY_HIDDEN {
		t.Errorf("an older gateway would read the visibility %s", route.GetVisibility())
	}
	if got := wire.Route(route); got.Visibility != routing.Public || got.Paths != p.Paths.Encode() {
		t.Errorf("received %+v", got)
	}
}
