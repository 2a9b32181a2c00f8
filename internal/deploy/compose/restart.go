package compose

import (
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// unlimitedRestarts is the limit of a policy that has none.
const unlimitedRestarts = -1

// restartPolicy is what a file says about a container that exits.
type restartPolicy struct {
	field     string // empty if the file says nothing
	onFailure bool   // a successful exit is final
	limit     int
}

// restartPolicy reads deploy.restart_policy or, failing that, restart.
func (w *draft) restartPolicy() restartPolicy {
	if w.Deploy != nil && w.Deploy.RestartPolicy != nil {
		in := w.Deploy.RestartPolicy
		p := restartPolicy{field: "deploy.restart_policy", onFailure: in.Condition == types.RestartPolicyOnFailure, limit: unlimitedRestarts}
		if in.Condition == "none" || in.Condition == types.RestartPolicyNo {
			p.limit = 0
		} else if in.MaxAttempts != nil && *in.MaxAttempts > 0 {
			p.limit = int(min(*in.MaxAttempts, 1<<20))
		}
		return p
	}
	switch condition, attempts, _ := strings.Cut(w.Restart, ":"); condition {
	case "":
		return restartPolicy{}
	case types.RestartPolicyNo:
		return restartPolicy{field: "restart"}
	case types.RestartPolicyOnFailure:
		limit, err := strconv.Atoi(attempts)
		if err != nil {
			limit = unlimitedRestarts
		}
		return restartPolicy{field: "restart", onFailure: true, limit: limit}
	}
	return restartPolicy{field: "restart", limit: unlimitedRestarts}
}

var (
	restartName      = naming.LazyRegexp(`^(|no|always|unless-stopped|on-failure(:\d{1,9})?)$`)
	restartCondition = naming.LazyRegexp(`^(|none|any|on-failure|no|always|unless-stopped)$`)
)

// checkRestartNames refuses a policy that does not exist, which would be taken for always.
func (t *translator) checkRestartNames(w *draft) {
	if !restartName().MatchString(w.Restart) {
		t.add(manifest.Invalid, w.at("restart"), `unknown policy %q; use "no", always, unless-stopped, on-failure or on-failure:COUNT`, w.Restart)
	}
	if d := w.Deploy; d != nil && d.RestartPolicy != nil && !restartCondition().MatchString(d.RestartPolicy.Condition) {
		t.add(manifest.Invalid, w.at("deploy.restart_policy.condition"), "unknown condition %q; use none, on-failure or any", d.RestartPolicy.Condition)
	}
}

// addRetries gives a job its restart policy. Without a limit, one that is restarted on failure gets the default retries.
func (w *draft) addRetries(pod object) {
	switch p := w.restartPolicy(); {
	case p.limit != unlimitedRestarts:
		pod["maxRetries"] = p.limit
	case !p.onFailure:
		pod["maxRetries"] = 0
	}
}

// checkRestarts refuses to keep restarting a service or pool whose file limits that, unless it states the kind.
func (t *translator) checkRestarts(w *draft) {
	switch p := w.restartPolicy(); {
	case p.field == "" || w.ext.Kind != "":
	case p.limit != unlimitedRestarts:
		t.add(manifest.Unsupported, w.at(p.field), "a limit on restarts applies only to a job; to run it once, set x-fairlead.kind to job, "+
			"and to restart it whenever it exits, remove the limit or set x-fairlead.kind to service or pool")
	case p.onFailure:
		t.add(manifest.Differs, w.at(p.field), "it is also restarted after a successful exit; to run it once, set x-fairlead.kind to job")
	}
}
