package evaluate

import (
	"testing"

	"github.com/fairlead-platform/fairlead/view"
)

func TestDirectory_FollowsTheApplication(t *testing.T) {
	var d Directory
	for _, want := range []string{"", "shop", ""} {
		d.Set("shop-db", &view.Service{Name: "shop-db", Attributes: view.Attributes{Application: want}})
		got := "not published"
		d.Publish(view.Version{}, view.Epoch{}, func(v *view.Service) { got = v.Directory[0].Application })
		if got != want {
			t.Errorf("application = %q, want %q", got, want)
		}
	}
}
