package manifest

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

const (
	autoscaling = "autoscaling.knative.dev/"
	networking  = "networking.knative.dev/"
	serving     = "serving.knative.dev/"
	cloudRun    = "run.googleapis.com/"

	visibilityLabel = networking + "visibility"
	clusterLocal    = string(service.ClusterLocal)
)

// ComposeImageAnnotation is the annotation in which a revision from a Compose file records what it takes from its image.
const ComposeImageAnnotation = "fairlead.dev/compose-image"

// ComposeCallersAnnotation is the annotation in which a private service records the callers that its Compose file last gave it.
const ComposeCallersAnnotation = "fairlead.dev/compose-callers"

// A keyRule applies a label or annotation, and reports whether to store it. Those that restrict
// visibility are not stored, since `deploy --visibility` could then contradict them.
type keyRule func(c converter, at, value string) (store bool)

// keyRules covers the labels and annotations of Knative and Cloud Run. A rule applies wherever its
// key appears, so that a misplaced restriction still holds.
var keyRules = []struct {
	prefix, names string
	apply         keyRule
}{
	{networking, "visibility", statesVisibility},
	{serving, "visibility", statesVisibility},
	{cloudRun, "ingress", restricts("internal internal-and-cloud-load-balancing", "all")},
	{cloudRun, "default-url-disabled", restricts("true", "false")},
	{"serving.knative.openshift.io/", "disableRoute", restricts("true", "false")},

	{cloudRun, "iap-enabled", refusesExcept("false", noAuthentication)},
	{cloudRun, "invoker-iam-disabled allow-unauthenticated", refusesExcept("true", noAuthentication)},
	{cloudRun, "binary-authorization", refusesExcept("", "Fairlead does not verify image signatures")},
	{cloudRun, "encryption-key", refusesExcept("", "Fairlead does not encrypt images")},
	{cloudRun, "base-images sources", refusesExcept("", "Fairlead needs a complete image")},
	{networking, "http-protocol httpOption", refusesExcept("enabled", "redirects are set for a whole gateway, with --https-redirect")},

	{autoscaling, "min-scale minScale", scales(converter.minScale)},
	{cloudRun, "minScale", scales(converter.minScale)},
	{autoscaling, "max-scale maxScale", scales(converter.maxScale)},
	{cloudRun, "maxScale", scales(converter.maxScale)},
	{autoscaling, "target", scales(converter.scalingTarget)},
	{autoscaling, "target-utilization-percentage", scales(converter.targetUtilization)},
	{autoscaling, "scale-to-zero-pod-retention-period", scales(converter.retentionPeriod)},
	{autoscaling, "metric", converter.scalingMetric},
	{autoscaling, "class", converter.scalingClass},
	{cloudRun, "scalingMode", converter.scalingMode},
	{cloudRun, "manualInstanceCount", converter.manualScale},
	{serving, "progress-deadline", converter.progressDeadline},
	{cloudRun, "sessionAffinity", converter.sessionAffinity},
	{cloudRun, "container-dependencies", discards}, // see dependenciesKey

	{autoscaling, "activation-scale initial-scale", ignores(": a revision starts with the instances that its demand needs")},
	{autoscaling, "metric-aggregation-algorithm panic-threshold-percentage panic-window-percentage scale-down-delay " +
		"target-burst-capacity window", ignores(": the autoscaler's windows and thresholds are fixed")},
	{cloudRun, "cloudsql-instances", ignores(": there are no /cloudsql sockets, so connect to the database over TCP")},
	{cloudRun, "network-interfaces vpc-access-connector vpc-access-egress", ignores(": instances use their host's network")},
	{cloudRun, "secrets", ignores(": create each secret under its alias")},
	{cloudRun, "binary-authorization-breakglass cpu-throttling custom-audiences " +
		"encryption-key-shutdown-hours execution-environment startup-cpu-boost", ignores("")},
	{networking, "certificate-class disable-auto-tls disable-external-domain-tls", ignores("")},
	{networking, "ingress-class", converter.ingressClass},
	{serving, "no-gc rollout-duration", ignores("")},

	{cloudRun, "client-name client-version description launch-stage startupProbeType", stores},
	{"fairlead.dev/", "compose-callers compose-image", stores},
	{"client.knative.dev/", "nonce updateTimestamp user-image", stores},
	{cloudRun, "creator ingress-status lastModifier lastUpdatedTime operation-id satisfiesPzs urls", discards},
	{serving, "creator lastModifier", discards},
	{"cloud.googleapis.com/", "location", discards},
	{"kubectl.kubernetes.io/", "last-applied-configuration", discards}, // it repeats environment values
}

const noAuthentication = "gateways do not check Google's credentials"

var (
	punctuation = strings.NewReplacer("-", "", "_", "", ".", "")
	platformKey = regexp.MustCompile(`(^|\.)(knative\.dev|run\.googleapis\.com)/`)
)

// findRule returns the rule for key, or else the known key that it resembles, if any. Knative
// accepts both minScale and min-scale, so case and punctuation are ignored.
func findRule(key string) (rule keyRule, similar string) {
	fold := punctuation.Replace
	var known []string
	for _, r := range keyRules {
		for name := range strings.FieldsSeq(r.names) {
			if strings.EqualFold(fold(r.prefix+name), fold(key)) {
				return r.apply, ""
			}
			known = append(known, r.prefix+name)
		}
	}
	return nil, naming.Closest(key, known)
}

// IsSetting reports whether a manifest would interpret a label or refuse it, and not just store it.
func IsSetting(key, value string) bool {
	rule, similar := findRule(key)
	return rule != nil || similar != "" || isReserved(key) || correctDomain(key) != "" || isRestriction(key, value)
}

func (c converter) metadata() {
	outer, inner := c.doc.Metadata, c.doc.Spec.Template.Metadata
	c.out.Labels, c.out.Annotations = c.labelsAndAnnotations("metadata", outer)
	c.t.Metadata.Labels, c.t.Metadata.Annotations = c.labelsAndAnnotations("spec.template.metadata", inner)
	c.t.Metadata.Name = inner.Name
	if outer.Namespace != "" {
		c.out.Labels[namespaceLabel] = outer.Namespace
		c.check("metadata.namespace", naming.CheckLabels(map[string]string{namespaceLabel: outer.Namespace}))
	}
	if inner.Namespace != "" && inner.Namespace != outer.Namespace {
		c.add(NoEffect, "spec.template.metadata.namespace", "has no effect")
	}
	c.decideVisibility()
}

func (c converter) labelsAndAnnotations(at string, m objectMeta) (labels, annotations map[string]string) {
	labels, annotations = c.applyKeys(at+".labels", m.Labels), c.applyKeys(at+".annotations", m.Annotations)
	c.check(at+".labels", naming.CheckLabels(labels))
	c.check(at+".annotations", naming.CheckAnnotations(annotations))
	return labels, annotations
}

// applyKeys applies labels or annotations, and returns those to store.
func (c converter) applyKeys(parent string, in map[string]string) map[string]string {
	stored := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(in)) {
		at := elementPath(parent, key)
		switch rule, similar := findRule(key); {
		case rule != nil:
			if !rule(c, at, in[key]) {
				continue
			}
		case similar != "":
			c.add(UnknownField, at, "unknown key; did you mean %s?", similar)
		case isRestriction(key, in[key]):
			c.refuseRestriction(at)
		case isReserved(key):
			c.add(UnknownField, at, "unknown key; Fairlead's own settings are fields under fairlead")
		case mayBeRestriction(key, in[key]):
			c.add(NotEnforced, at, "is only stored: if it is meant to restrict access, that is not enforced")
		case platformKey.MatchString(key):
			c.add(NoEffect, at, "is not a known setting, and has no effect")
		case hasWord("sidecar.istio.io/inject linkerd.io/inject dapr.io/enabled", key) && hasWord("true enabled", in[key]):
			c.add(NoEffect, at, "has no effect: no sidecar is added, and no mesh policy applies")
		}
		stored[key] = in[key]
	}
	return stored
}

func stores(converter, string, string) bool   { return true }
func discards(converter, string, string) bool { return false }

func ignores(explanation string) keyRule {
	return func(c converter, at, _ string) bool {
		c.add(NoEffect, at, "has no effect%s", explanation)
		return true
	}
}

func refusesExcept(harmless, cause string) keyRule {
	return func(c converter, at, value string) bool {
		if value != "" && !strings.EqualFold(value, harmless) {
			c.add(Unsupported, at, "is not supported: %s; remove it if the service is safe without it", cause)
		}
		return true
	}
}

// ingressClass treats a class such as "contour-internal" as a restriction.
func (c converter) ingressClass(at, value string) bool {
	if privateClass.MatchString(value) {
		c.refuseRestriction(at)
	} else {
		c.add(NoEffect, at, "has no effect")
	}
	return true
}

func (c converter) refuseRestriction(at string) {
	c.add(Unsupported, at, "appears to be a restriction, which Fairlead cannot enforce; "+
		"to hide the service, use the label %s: %s", visibilityLabel, clusterLocal)
}

// sessionAffinity does not store the annotation, which `deploy --no-session-affinity` would contradict.
func (c converter) sessionAffinity(at, value string) bool {
	if value = strings.ToLower(value); value == "true" {
		c.t.SessionAffinity = true
	} else if value != "false" {
		c.add(Invalid, at, "must be true or false")
	}
	return false
}

func (c converter) progressDeadline(at, value string) bool {
	if c.doc.Fairlead.ReadyTimeout != 0 {
		c.add(NoEffect, at, "has no effect: fairlead.readyTimeout overrides it")
	}
	var err error
	if c.t.ReadyTimeout, err = userfile.Duration(value); err != nil {
		c.add(Invalid, at, "must be %s", describeType(durationType))
	}
	return false
}
