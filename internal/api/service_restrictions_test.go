package api

import "testing"

func TestResources_OmittedCallersStayUnlessTheRegionDeniesByDefault(t *testing.T) {
	t.Parallel()
	const callers = `"policy": {"allowedCallers": ["service/web"]}`
	for mode, want := range map[string]string{"allow": callers, "deny": ""} {
		w := newResourceFixture(t)
		w.mustApply(resources(`{"name": "default", "defaultAccess": {"mode": "`+mode+`"}}`), `"force": true`)
		w.mustApply(resources(`{"name": "pay", "service": {`+callers+`}}`), `"merge": true`)
		w.mustApply(resources(`{"name": "pay", "service": {}}`), `"merge": true, "force": true`)
		w.expectSpec("service/pay", "{"+want+"}")
	}
}
