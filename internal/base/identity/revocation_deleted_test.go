package identity

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestRevocationList_ForgetsOnlyDeletedWorkloads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r RevocationList
		_ = r.Add([]string{"caller/batch", "deleted/api.1", "deleted/web.1"})
		time.Sleep(DeletedRetention + time.Second)
		_ = r.Add([]string{"deleted/web.1"})
		if got, _ := r.List(); !slices.Equal(got, []string{"caller/batch", "deleted/web.1"}) {
			t.Errorf("the list is %v", got)
		}
	})
}
