package host_test

import (
	"os"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/hosttest"
)

func TestUser_UnknownIsRejected(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	tmpl := hosttest.TemplateOf(hosttest.Serves)
	tmpl.User = "nobody-by-this-name"
	r.assign(t, tmpl)
	r.awaitDetail(t, "there is no such user on this host")
}

func TestUser_RootRequiresARootHost(t *testing.T) {
	t.Parallel()
	r := startHost(t)
	tmpl := hosttest.TemplateOf(hosttest.Serves)
	tmpl.User = "root"
	r.assign(t, tmpl)
	if os.Geteuid() == 0 {
		r.awaitLive(t)
	} else {
		r.awaitDetail(t, "the host is not running as root")
	}
}
