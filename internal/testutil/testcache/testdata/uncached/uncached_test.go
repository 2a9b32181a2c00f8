package uncached

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/testutil/testcache"
)

func TestMain(m *testing.M) {
	testcache.Disable()
	m.Run()
}

func TestNothing(*testing.T) {}
