// Package gatewayapi holds the rules of Kubernetes' Gateway API: which routes attach to which listeners, what they may
// refer to, which of Fairlead's routes and services they become, and their status. It has no I/O.
package gatewayapi

import (
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"
)

// ControllerName selects Fairlead in a GatewayClass.
const ControllerName = "fairlead.dev/gateway"

// The kinds of routes.
const (
	HTTPRoute = "HTTPRoute"
	GRPCRoute = "GRPCRoute"
)

// Cluster gives the current objects of a cluster. They are shared, and must not be modified.
type Cluster interface {
	// Source returns the name of the cluster's Source.
	Source() string
	// Gateway returns nil unless the Gateway exists, and is Fairlead's.
	Gateway(types.NamespacedName) *v1.Gateway
	// Service returns nil if there is none.
	Service(types.NamespacedName) *corev1.Service
	NamespaceLabels(name string) map[string]string
	Grants(namespace string) []*v1.ReferenceGrant
}

// The kinds that Gateways and routes may refer to.
var (
	secretKind = schema.GroupKind{Kind: "Secret"}
	// ServiceKind is Kubernetes' Service, and CustomServiceKind is Fairlead's.
	ServiceKind       = schema.GroupKind{Kind: "Service"}
	CustomServiceKind = schema.GroupKind{Group: "fairlead.dev", Kind: "Service"}
)

// Permits reports whether an object of Gateway API in one namespace may refer to another object.
func Permits(c Cluster, fromKind, fromNamespace string, toKind schema.GroupKind, to types.NamespacedName) bool {
	isFrom := func(f v1.ReferenceGrantFrom) bool {
		return f == v1.ReferenceGrantFrom{Group: v1.GroupName, Kind: v1.Kind(fromKind), Namespace: v1.Namespace(fromNamespace)}
	}
	isTo := func(t v1.ReferenceGrantTo) bool {
		return toKind == schema.GroupKind{Group: string(t.Group), Kind: string(t.Kind)} && valueOr(t.Name, to.Name) == to.Name
	}
	return fromNamespace == to.Namespace || slices.ContainsFunc(c.Grants(to.Namespace), func(g *v1.ReferenceGrant) bool {
		return slices.ContainsFunc(g.Spec.From, isFrom) && slices.ContainsFunc(g.Spec.To, isTo)
	})
}

func valueOr[T ~string](p *T, fallback string) string { return string(ptr.Deref(p, T(fallback))) }

// problem is why a condition is false.
type problem struct{ reason, message string }

func problemf[R ~string](reason R, format string, args ...any) *problem {
	return &problem{string(reason), fmt.Sprintf(format, args...)}
}

// maxMessage is below the limit of a condition's message.
const maxMessage = 4000

// setCondition sets a condition whose reason, if it is true, is the same as its type. p is nil if it is true.
func setCondition[T ~string](conditions *[]metav1.Condition, conditionType T, generation int64, p *problem) {
	c := metav1.Condition{Type: string(conditionType), Status: metav1.ConditionTrue, Reason: string(conditionType), ObservedGeneration: generation}
	if p != nil {
		c.Status, c.Reason, c.Message = metav1.ConditionFalse, p.reason, fmt.Sprintf("%.*s", maxMessage, p.message)
	}
	meta.SetStatusCondition(conditions, c)
}

// digest returns ten characters that identify parts.
func digest(parts ...string) string {
	sum := sha256.Sum256([]byte(strings.Join(parts, "/")))
	return strings.ToLower(base32.StdEncoding.EncodeToString(sum[:])[:10])
}

// label returns a DNS label of up to maxLength characters, which begins like text and is unique to identity.
func label(text string, maxLength int, identity ...string) string {
	suffix := "-" + digest(identity...)
	words := strings.FieldsFunc(text, func(r rune) bool { return r == '-' || r == '.' })
	return strings.TrimRight(fmt.Sprintf("%.*s", maxLength-len(suffix), strings.Join(words, "-")), "-") + suffix
}

// ClassStatus returns the status of one of Fairlead's classes.
func ClassStatus(class *v1.GatewayClass) v1.GatewayClassStatus {
	status := *class.Status.DeepCopy()
	var p *problem
	if class.Spec.ParametersRef != nil {
		p = problemf(v1.GatewayClassReasonInvalidParameters, "Fairlead has no parameters. Set the values under gateway in its Helm chart instead.")
	}
	setCondition(&status.Conditions, v1.GatewayClassConditionStatusAccepted, class.Generation, p)
	status.SupportedFeatures = nil
	for _, name := range supportedFeatures {
		status.SupportedFeatures = append(status.SupportedFeatures, v1.SupportedFeature{Name: name})
	}
	return status
}

// supportedFeatures is sorted. The conformance suite reads it from the class, and runs the cases of each.
var supportedFeatures = []v1.FeatureName{
	"GRPCRoute", "GRPCRouteNamedRouteRule", "GRPCRouteRequestHeaderModifier",
	"Gateway",
	"HTTPRoute", "HTTPRoute303RedirectStatusCode", "HTTPRoute307RedirectStatusCode", "HTTPRoute308RedirectStatusCode",
	"HTTPRouteBackendProtocolH2C", "HTTPRouteBackendProtocolWebSocket", "HTTPRouteBackendRequestHeaderModification",
	"HTTPRouteBackendTimeout", "HTTPRouteDestinationPortMatching", "HTTPRouteHostRewrite", "HTTPRouteMethodMatching",
	"HTTPRouteNamedRouteRule", "HTTPRoutePathRedirect", "HTTPRoutePathRewrite", "HTTPRoutePortRedirect",
	"HTTPRouteQueryParamMatching", "HTTPRouteRequestMirror", "HTTPRouteRequestMultipleMirrors", "HTTPRouteRequestPercentageMirror",
	"HTTPRouteRequestTimeout", "HTTPRouteResponseHeaderModification", "HTTPRouteRetryCodes",
	"HTTPRouteSchemeRedirect",
	"ReferenceGrant",
}
