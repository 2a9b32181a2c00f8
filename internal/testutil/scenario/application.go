package scenario

import (
	"fmt"
	"os"
	"slices"
	"strings"
)

const (
	applicationJob = `{apiVersion: fairlead.dev/v1, kind: Job, metadata: {name: shop-migrate}, fairlead: {application: shop, runOnDeploy: true},
  spec: {template: {spec: {template: {spec: {containers: [%s]}}}}}}`
	applicationPool = `{apiVersion: fairlead.dev/v1, kind: WorkerPool, metadata: {name: %s}, fairlead: {application: shop, dependsOn: [%s]},
  spec: {template: {spec: {containers: [%s]}}}}`
)

// releaseApplication applies a migration and two pools, each of which depends on the one before. If the last one
// crashes, the first must return to its release.
func (c call) releaseApplication() {
	done := c.claim("application")
	if done == nil {
		return
	}
	number, last := int(c.now().Milliseconds()), behavior(c.Variant)
	if len(c.running("shop-last")) == 0 { // there is nothing to return to
		last = good
	}
	container := func(b behavior) string {
		var env []string
		for _, variable := range (release{number: number, behavior: b}).env() {
			name, value, _ := strings.Cut(variable, "=")
			env = append(env, fmt.Sprintf("{name: %s, value: %q}", name, value))
		}
		return fmt.Sprintf("{command: [%q], env: [%s]}", c.App, strings.Join(env, ", "))
	}
	c.check(os.WriteFile(c.path("shop.yaml"), []byte(strings.Join([]string{
		fmt.Sprintf(applicationJob, container("task")),
		fmt.Sprintf(applicationPool, "shop-first", "migrate", container(good)),
		fmt.Sprintf(applicationPool, "shop-last", "first", container(last)),
	}, "\n---\n")), 0o600))
	c.must("apply", "-f", c.path("shop.yaml"), "--no-wait")
	c.afterRound(func() (problem string) {
		earliest := func(workload string) int {
			return slices.IndexFunc(c.processes, func(p *process) bool {
				return p.service == workload && p.release.number == number && (p.finished || workload != "shop-migrate")
			})
		}
		if order := []int{earliest("shop-migrate"), earliest("shop-first"), earliest("shop-last")}; order[0] < 0 || !slices.IsSorted(order) {
			return fmt.Sprintf("the workloads of release %d have not all started, or not in order: %v", number, order)
		}
		first, second := c.running("shop-first"), c.running("shop-last")
		if len(first) != 1 || len(second) != 1 || first[0].release != second[0].release || (first[0].release.number == number) != (last == good) {
			return fmt.Sprintf("after the %s release %d, the application runs %v and %v", last, number, first, second)
		}
		done()
		return ""
	})
}
