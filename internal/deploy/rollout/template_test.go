package rollout

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/canary"
	"github.com/fairlead-platform/fairlead/internal/schema/podtemplate"
	"github.com/fairlead-platform/fairlead/internal/schema/routing"
)

// templateWorld drives the rollouts of a service's Deployments in virtual time.
type templateWorld struct {
	moveWorld
	facts    TemplateFacts
	decision TemplateDecision
}

// setPods reads Deployments that are separated by "|". Each lists REVISION:READY/PODS, oldest first, with "!" if the
// other pods are crashing.
func (w *templateWorld) setPods(text string) {
	w.facts.Deployments = nil
	for i, list := range strings.Split(text, "|") {
		d := podtemplate.Deployment{Ref: podtemplate.Ref{Source: fmt.Sprint("cluster-", i), Namespace: "shop", Name: "web"}}
		for field := range strings.FieldsSeq(list) {
			var t podtemplate.Template
			fmt.Sscanf(strings.Replace(field, ":", " ", 1), "%s %d/%d", &t.Revision, &t.Ready, &t.Pods)
			if strings.HasSuffix(field, "!") {
				t.Crashing = t.Pods - t.Ready
			}
			d.Templates = append(d.Templates, t)
		}
		if len(d.Templates) > 0 {
			w.facts.Deployments = append(w.facts.Deployments, d)
		}
	}
}

func (w *templateWorld) run(period time.Duration) {
	for end := w.now + period; w.now < end; w.now += time.Second {
		w.facts.Now = time.Unix(0, 0).Add(w.now)
		w.decision = EvaluateTemplate(w.decision.Template, w.facts, w)
	}
}

func (w *templateWorld) String() string {
	d := w.decision
	if d.Revision == "" {
		return "none"
	}
	words := []string{d.Baseline + ">" + d.Revision, string(d.Phase)}
	for _, o := range d.Orders() {
		words = append(words, [...]string{"proceed", "hold", "undo"}[o.Action])
	}
	if d.Trial.Rescue {
		words = append(words, "rescue")
	}
	if d.Trial.Withdrawn != "" {
		words = append(words, "without-"+d.Trial.Withdrawn)
	}
	for _, a := range d.Alerts() {
		words = append(words, string(a.Reason))
	}
	return strings.Join(words, " ")
}

// Each line of a script changes the world, lets time pass, or checks the decision after a second.
func TestEvaluateTemplate(t *testing.T) {
	const begin = "pods a:3/3\n=> none\npods a:3/3 b:0/1\n=> a>b Progressing hold rescue\n"
	for name, script := range map[string]string{
		"a good template": `
			wait 2m
			pods a:3/3 b:1/1
			wait 13s
			=> a>b Progressing hold rescue
			wait 2s
			=> a>b Watching proceed rescue
			wait 20m
			pods b:3/3
			wait 9m
			=> a>b Watching proceed
			wait 1m
			=> a>b Complete proceed
			says showed no regression against a
			wait 1h
			=> none`,
		"no requests": `
			idle
			pods a:3/3 b:1/1
			wait 55s
			=> a>b Progressing hold rescue
			wait 5s
			=> a>b Watching proceed rescue`,
		"a conviction, and an undo": `
			pods a:3/3 b:1/1
			convict
			=> a>b Failed undo rescue without-b TemplateFailed
			says GET /cart got 500 where a answers 200
			says kubectl rollout undo -n shop deployment/web
			undone
			pods a:3/3
			=> a>b RolledBack proceed TemplateFailed
			says Fairlead undid the rollout
			acquit
			pods a:3/3 b:0/1
			=> a>b Progressing hold rescue`,
		"Kubernetes goes on regardless": `
			pods a:3/3 b:1/1
			regress
			=> a>b Failed undo rescue without-b TemplateFailed
			pods a:1/1 b:3/3
			=> a>b Failed undo rescue TemplateFailed
			pods b:3/3
			=> a>b Failed undo TemplateFailed
			pods b:3/3 a:1/1
			=> a>b Failed undo rescue TemplateFailed
			pods b:2/2 a:2/2
			=> a>b Failed undo rescue without-b TemplateFailed
			pods a:3/3
			=> a>b RolledBack proceed`,
		"the old pods go before any verdict": `
			pods b:3/3
			=> a>b Watching proceed
			suspect
			=> a>b Watching proceed RegressionSuspected
			says kubectl rollout undo
			pods b:3/3 a:0/1
			=> a>b Watching proceed rescue`,
		"another rollout while there is no leader": `
			pods a:3/3 b:1/1
			convict
			wait 1s
			undone
			pods a:3/3
			=> a>b RolledBack proceed TemplateFailed
			pods c:3/3
			=> a>c Watching proceed
			says Template c of Deployment shop/web has replaced a
			wait 11m
			=> a>c Complete proceed
			pods a:3/3
			=> a>c Complete proceed
			pods a:3/3 c:0/1
			=> a>c Progressing hold rescue`,
		"a fix is neither delayed nor undone": `
			pods a:3/3 b:1/1
			convict
			wait 1s
			pods b:3/3 c:0/1
			=> b>c Watching proceed rescue
			pods b:2/2 c:2/2
			=> b>c Watching proceed rescue without-b
			regress
			=> b>c Failed proceed rescue TemplateFailed`,
		"a fix while the first template runs": `
			pods a:3/3 b:1/1
			convict
			wait 1s
			pods a:3/3 b:1/1 c:0/1
			=> a>c Progressing hold rescue without-b`,
		"crashes": `
			pods a:3/3 b:0/1!
			=> a>b Failed undo rescue without-b TemplateFailed`,
		"crashes on both sides": `
			pods a:2/3! b:0/1!
			wait 10m
			=> a>b Progressing hold rescue
			wait 1m
			=> a>b Watching proceed rescue`,
		"never ready": `
			wait 9m
			=> a>b Progressing hold rescue
			wait 1m
			=> a>b Failed undo rescue without-b TemplateFailed`,
		"no old pod is ready": `
			pods a:0/3 b:0/1
			=> a>b Watching proceed rescue`,
		"the service is removed": `
			pods
			=> a>b Canceled proceed`,
		"two clusters, and another Deployment": `
			pods a:3/3 b:0/1 | a:3/3 b:0/1 | x:1/1 y:0/1
			=> a>b Progressing hold hold rescue
			pods b:3/3 | b:3/3 | x:1/1 y:0/1
			=> x>y Progressing hold rescue`,
	} {
		t.Run(name, func(t *testing.T) {
			w := &templateWorld{stages: map[string]moveStage{}, facts: TemplateFacts{Service: "web"}}
			for line := range strings.Lines(begin + script) {
				w.do(t, strings.TrimSpace(line))
			}
		})
	}
}

func (w *templateWorld) do(t *testing.T, line string) {
	switch command, rest, _ := strings.Cut(line, " "); command {
	case "":
	case "pods":
		w.setPods(rest)
	case "wait":
		period, _ := time.ParseDuration(rest)
		w.run(period)
	case "idle":
		w.idle = true
	case "convict":
		c := routing.Conviction{Revision: "b", Baseline: "a", Request: "GET /cart", Status: "500", BaselineStatus: "200"}
		w.facts.Gateways = []service.KnownGateway{{State: &routing.GatewayState{Connected: true, Convictions: map[string]routing.Conviction{"web": c}}}}
	case "acquit":
		w.facts.Gateways = nil
	case "regress":
		w.comparison.Regression = canary.ErrorRate
	case "suspect":
		w.suspicion = canary.Suspicion{Kind: canary.ErrorRate, Revision: canary.Summary{Errors: 900}}
	case "undone":
		w.decision.Control = podtemplate.Control{Allowed: true, Undone: true}
	case "says":
		if !strings.Contains(w.decision.Message, rest) {
			t.Fatalf("the message lacks %q: %s", rest, w.decision.Message)
		}
	case "=>":
		if w.run(time.Second); w.String() != rest {
			t.Fatalf("at %s:\ngot  %s\nwant %s\n%s", w.now, w, rest, w.decision.Message)
		}
	default:
		t.Fatalf("unknown command %q", line)
	}
}
