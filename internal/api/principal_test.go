package api

import (
	"net/http"
	"strings"
	"testing"

	fairleadv1 "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/api/fairlead/v1/fairleadv1connect"
)

func TestScale_RecordsAuthenticatedPrincipal(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, w *fixture) {
		w.mustDeploy(&fairleadv1.DeployRequest{Service: "hello"})
		url := w.url + fairleadv1connect.ServiceAPIServiceScaleServiceProcedure
		for body, want := range map[string]int{
			`{"service": "hello", "instances": 3}`:                  http.StatusOK,
			`{"service": "hello", "instances": 4, "by": "mallory"}`: http.StatusBadRequest,
		} {
			resp, err := http.Post(url, "application/json", strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			desired, _, err := w.api.deps.state.Desired(w.ctx, "hello")
			if err != nil || resp.StatusCode != want || desired.By != "ann" {
				t.Errorf("%s: status %d, author %q, error %v", body, resp.StatusCode, desired.By, err)
			}
		}
	})
}
