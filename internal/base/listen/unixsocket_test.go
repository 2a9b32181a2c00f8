package listen

import (
	"errors"
	"net"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

func TestCheckUnused_AcceptsOnlyMissingOrStaleSockets(t *testing.T) {
	t.Chdir(t.TempDir())
	live, liveErr := Unix("live")
	stale, staleErr := Unix("stale")
	// Unlike a permission error, a mismatched socket type also fails the dial for root.
	datagram, err := net.ListenPacket("unixgram", "undialable")
	if err := errors.Join(liveErr, staleErr, err); err != nil {
		t.Fatal(err)
	}
	defer live.Close()
	defer datagram.Close()
	stale.Listener.Close() // leaves the file

	for path, want := range map[string]error{
		"missing":    nil,
		"stale":      nil,
		"live":       errcode.Conflict,
		"undialable": errcode.Conflict,
		".":          errcode.Invalid,
	} {
		if err := CheckSocketUnused(path); !errors.Is(err, want) {
			t.Errorf("CheckUnused(%q) = %v, want %v", path, err, want)
		}
	}
}
