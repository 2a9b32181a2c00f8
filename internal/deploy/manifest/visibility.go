package manifest

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/deploy/workloadpb"
)

// This file reads what a manifest says about who can reach a service. [service.Visibility.Hides] applies that.

// restricts returns a rule under which the private values make the service cluster-local. The others state nothing,
// because exports have them by default.
func restricts(private, others string) keyRule {
	return func(c converter, at, value string) bool {
		switch value = strings.ToLower(value); {
		case hasWord(private, value):
			c.out.Visibility = service.ClusterLocal
			if value != clusterLocal {
				c.add(Differs, at, "the service is cluster-local: gateways serve it only on --internal-listen")
			}
		case value != "" && !hasWord(others, value):
			c.add(Unsupported, at, "%q is not supported; use %s", value, strings.ReplaceAll(private+" "+others, " ", " or "))
		}
		return false
	}
}

const publicValues = "external public"

func statesVisibility(c converter, at, value string) bool {
	if hasWord(publicValues, strings.ToLower(value)) {
		c.out.Visibility = c.out.Visibility.And(service.Public)
	}
	return restricts(clusterLocal, publicValues)(c, at, value)
}

// decideVisibility handles an imported manifest that states no visibility, although its own platform may have
// restricted access.
func (c converter) decideVisibility() {
	const choice = "add the label " + visibilityLabel
	switch {
	case !c.isKnative() || c.out.Visibility != service.Unstated:
	case c.isCloudRun() && c.doc.Metadata.Annotations[cloudRun+"invoker-iam-disabled"] != "true":
		c.out.Visibility = service.ClusterLocal
		c.add(Unauthenticated, "metadata", "the service is cluster-local, because Cloud Run requires IAM credentials by default, "+
			"and %s; to serve it to everyone, %s: public", noAuthentication, choice)
	default:
		for i, p := range c.problems {
			if p.Reason == NotEnforced {
				c.problems[i].Reason = Unsupported
				c.problems[i].Message = "may restrict access, which Fairlead would not enforce; " + choice + ": cluster-local, or public"
			}
		}
	}
}

var (
	googleRegistry = regexp.MustCompile(`(gcr\.io|pkg\.dev)/`)
	projectNumber  = regexp.MustCompile(`^[0-9]{6,}$`)
)

// isCloudRun guesses whether a manifest with Knative's apiVersion was written for Cloud Run.
func (c converter) isCloudRun() bool {
	for path := range c.lines {
		if strings.Contains(path, ".googleapis.com/") {
			return true
		}
	}
	image := c.container.Image
	onGoogle := googleRegistry.MatchString(image) && !strings.HasPrefix(image, "gcr.io/knative-")
	return onGoogle || strings.HasSuffix(c.pod.ServiceAccount, ".gserviceaccount.com") || projectNumber.MatchString(c.doc.Metadata.Namespace)
}

// KeepMTLS gives s the mutual TLS of the deployed service, which may be nil, unless the manifest turns that off.
// Without it, instances admit any client that can reach their ports.
func (s *Service) KeepMTLS(deployed *pb.Service) {
	if !s.disablesMTLS && !deployed.GetDeleted() {
		s.template.MTLS = s.template.MTLS || deployed.GetTemplate().GetMtls()
	}
}

// readSettingsMetadata reads the labels and annotations of a Service that has no template.
func (f *File) readSettingsMetadata(r *report, m objectMeta) {
	labels := maps.Clone(m.Labels)
	if hasWord(publicValues, labels[visibilityLabel]) {
		f.Opened = append(f.Opened, m.Name)
		delete(labels, visibilityLabel)
	}
	if len(labels) > 0 {
		r.add(NoEffect, "metadata.labels", "has no effect without spec.template; use fairlead.policy.labels")
	}
	const advice = "set fairlead.exposure.clusterLocal or fairlead.policy.allowedCallers"
	r.refuseRestrictions("metadata.labels", labels, advice)
	r.refuseRestrictions("metadata.annotations", m.Annotations, advice)
}

// refuseRestrictions refuses those of an object's ignored labels or annotations that restrict access.
func (r *report) refuseRestrictions(parent string, entries map[string]string, advice string) {
	for _, key := range slices.Sorted(maps.Keys(entries)) {
		if isRestriction(key, entries[key]) {
			r.add(Unsupported, elementPath(parent, key), "appears to be a restriction, which would not be enforced; %s", advice)
		}
	}
}

// fieldBehindKey returns the field of a template or of a service's settings that a key of that name sets, or nil.
func fieldBehindKey(name string) protoreflect.FieldDescriptor {
	find := func(m proto.Message) protoreflect.FieldDescriptor {
		return m.ProtoReflect().Descriptor().Fields().ByJSONName(name)
	}
	return cmp.Or(find(&pb.Template{}), find(&pb.ServiceSettings{}))
}

// refuseBlankRestriction refuses a restricting field that is written without a value, as when its only entry is commented
// out. It would restrict nothing. null is the zero node if the field is absent. f may be nil.
func (r *report) refuseBlankRestriction(parent string, f protoreflect.FieldDescriptor, null *yaml.Node) {
	if null.IsZero() || f == nil || !proto.HasExtension(f.Options(), pb.E_Restriction) {
		return
	}
	path := fieldPath(parent, f.JSONName())
	r.lines[path] = null.Line
	r.add(Invalid, path, "is empty, so it would restrict nothing; give it a value, or omit it")
}

// checkRouteAccess refuses a route that was not public, or had a controller's protection, on its own platform.
func checkRouteAccess(r *report, meta routeMeta, spec workloadpb.RouteSpec) {
	r.refuseRestrictions("metadata.annotations", meta.Annotations, "replace it with spec.protection")
	for i, p := range spec.GetParentRefs() {
		onPublicListeners := p.GetKind() != "Service" && p.GetSectionName() != "internal"
		if onPublicListeners && privateClass.MatchString(p.GetName()) {
			r.add(Unsupported, elementPath("spec.parentRefs", i), "%s appears to be a private gateway, but the route would be public; "+
				"set sectionName to internal or, to publish it, name to fairlead", p.GetName())
		}
	}
}

// checkSkippedGateway refuses a Gateway that admits only some clients, because its routes would admit all.
func checkSkippedGateway(r *report, n *yaml.Node) {
	var doc struct {
		Metadata struct{ Annotations map[string]string }
		Spec     struct {
			Class string `yaml:"gatewayClassName"`
			TLS   struct{ Frontend any }
		}
	}
	_ = n.Decode(&doc) // whatever can be read is of use
	const advice = "remove the Gateway, and give its routes spec.protection or the sectionName internal"
	r.refuseRestrictions("metadata.annotations", doc.Metadata.Annotations, advice)
	if privateClass.MatchString(doc.Spec.Class) || strings.Contains(doc.Spec.Class, "ilb") || doc.Spec.TLS.Frontend != nil {
		r.add(Unsupported, "spec", "appears to admit only some clients, which would not be enforced; %s", advice)
	}
}
