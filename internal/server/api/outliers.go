package api

import (
	"fmt"

	"github.com/fairlead-platform/fairlead/internal/discovery/eligibility"
)

const maxOutlierFindings = 10

// outlierFindings lists the instances that failed requests ejected, and those whose ejection a rule
// blocks.
func (a *API) outlierFindings(service string) (lines []string) {
	instances, _ := a.Discovery.Standings(service)
	for _, x := range instances {
		if x.Rule == eligibility.FailingCallers || x.Account.Blocker != eligibility.NotBlocked {
			lines = append(lines, fmt.Sprintf("instance %s is %s: %s", x.ID, x.Verdict, x.Account.Why))
		}
	}
	if more := len(lines) - maxOutlierFindings; more > 0 {
		lines = append(lines[:maxOutlierFindings],
			fmt.Sprintf("%d more instances have failing requests. Run `fairlead instances %s`.", more, service))
	}
	return lines
}
