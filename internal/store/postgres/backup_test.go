//go:build integration

package postgres

import (
	"testing"

	"github.com/fairlead-platform/fairlead/internal/store"
	"github.com/fairlead-platform/fairlead/internal/store/storetest"
)

func TestBackup_Conformance(t *testing.T) {
	t.Parallel()
	o := newOptions(t)
	storetest.RunBackup(t,
		func() (store.Store, error) { return Open(t.Context(), o) },
		func() (store.Restorer, error) { return OpenRestorer(t.Context(), o) })
}
