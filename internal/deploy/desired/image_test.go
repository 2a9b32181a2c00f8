package desired

import (
	"strings"
	"testing"

	"github.com/fairlead-platform/fairlead/internal/deploy/job"
	"github.com/fairlead-platform/fairlead/internal/deploy/secret"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/state"
	"github.com/fairlead-platform/fairlead/internal/store/memory"
	"github.com/fairlead-platform/fairlead/internal/store/records"
)

// The pull secret does not exist, so any attempt to ask the registry fails.
func TestPinImage_DigestDoesNotProveAccessToAPrivateImage(t *testing.T) {
	st := memory.Open(memory.Options{})
	defer st.Close()
	w := &Writer{Store: st, State: &state.Reader{Store: st}, Secrets: &secret.Store{Records: st}}
	private := service.Template{Container: service.Container{Image: "r.example/app:1", Digest: "sha256:" + strings.Repeat("a", 64), PullSecret: "login"}}
	var tx records.Tx
	records.Put(&tx, service.KindDesired, "web", 0, service.Desired{Template: private})
	records.Put(&tx, service.KindDesired, "deleted", 0, service.Desired{Template: private, Deleted: true})
	records.Put(&tx, job.KindJob, "report", 0, job.Job{Spec: job.Spec{Template: private}})
	if err := tx.Commit(t.Context(), st); err != nil {
		t.Fatal(err)
	}
	for name, accepted := range map[string]bool{"web": true, "report": true, "deleted": false, "other": false} {
		if err := w.pinImage(t.Context(), Request{Service: name}, new(private.Container), false); (err == nil) != accepted {
			t.Errorf("%s: error = %v, want accepted = %v", name, err, accepted)
		}
	}
}
