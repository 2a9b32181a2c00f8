package gatewayapi

import (
	"cmp"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/utils/ptr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"
)

// maxGatewayName leaves room for the suffixes that a StatefulSet adds to its name.
const maxGatewayName = 50

// DedicatedName returns the name of a Gateway's StatefulSet, Service and Secret, by which routes select its pods.
func DedicatedName(source string, gateway types.NamespacedName) string {
	return label("gw-"+gateway.Name, maxGatewayName, source, gateway.Namespace, gateway.Name)
}

// KeyPair is a certificate chain and its key, in PEM.
type KeyPair struct{ Certificate, Key []byte }

// check refuses what would keep a gateway from starting.
func (p KeyPair) check(now time.Time) error {
	pair, err := tls.X509KeyPair(p.Certificate, p.Key)
	if err == nil && (now.Before(pair.Leaf.NotBefore) || now.After(pair.Leaf.NotAfter)) {
		return fmt.Errorf("it is valid only from %s to %s", pair.Leaf.NotBefore.Format(time.RFC3339), pair.Leaf.NotAfter.Format(time.RFC3339))
	}
	return err
}

// Certificate is a key pair that a Gateway serves.
type Certificate struct {
	ID string // stands for its Secret
	KeyPair
}

// Secrets has what [PlanGateway] needs to know about certificates.
type Secrets struct {
	// Current has those of [SecretsOf] that exist.
	Current map[types.NamespacedName]*corev1.Secret
	// Served has the key pairs of the previous plan, by ID.
	Served map[string]KeyPair
	Now    time.Time
}

// GatewayPlan is what a Gateway's pods must do.
type GatewayPlan struct {
	// Ports has the port for the scheme http, https or both. If it is empty, the Gateway is invalid, and what runs for it stays.
	Ports        map[string]int32
	Certificates []Certificate // the first is the default

	gateway    *v1.Gateway
	listeners  []*listener
	refusal    *problem
	unresolved map[*listener]*problem
}

// SecretsOf returns the Secrets that a Gateway names, and may use.
func SecretsOf(c Cluster, g *v1.Gateway) (names []types.NamespacedName) {
	for _, l := range listenersOf(g) {
		for _, ref := range l.certificateRefs() {
			if name, p := secretOf(c, g, ref); p == nil {
				names = append(names, name)
			}
		}
	}
	return names
}

func (l *listener) certificateRefs() []v1.SecretObjectReference {
	if l.refusal != nil || l.TLS == nil {
		return nil
	}
	return l.TLS.CertificateRefs
}

func secretOf(c Cluster, g *v1.Gateway, ref v1.SecretObjectReference) (types.NamespacedName, *problem) {
	name := types.NamespacedName{Namespace: valueOr(ref.Namespace, g.Namespace), Name: string(ref.Name)}
	switch {
	case valueOr(ref.Group, "") != "" || valueOr(ref.Kind, "Secret") != "Secret":
		return name, problemf(v1.ListenerReasonInvalidCertificateRef, "A certificate must be a Secret.")
	case !Permits(c, "Gateway", g.Namespace, secretKind, name):
		return name, problemf(v1.ListenerReasonRefNotPermitted, "No ReferenceGrant lets Gateways of namespace %s use the Secret %s.", g.Namespace, name)
	}
	return name, nil
}

// PlanGateway validates a Gateway.
func PlanGateway(c Cluster, g *v1.Gateway, secrets Secrets) *GatewayPlan {
	p := &GatewayPlan{Ports: map[string]int32{}, gateway: g, listeners: listenersOf(g), refusal: checkGateway(g), unresolved: map[*listener]*problem{}}
	for _, l := range p.listeners {
		if l.refusal == nil && l.Protocol == v1.HTTPSProtocolType {
			p.unresolved[l] = p.addCertificates(c, l, secrets)
		}
		if l.refusal == nil && p.refusal == nil {
			p.Ports[l.scheme()] = l.Port
		}
	}
	return p
}

// checkGateway refuses the settings that Fairlead lacks, because some of them restrict access.
func checkGateway(g *v1.Gateway) *problem {
	hasValue := func(a v1.GatewaySpecAddress) bool { return a.Value != "" }
	switch {
	case slices.ContainsFunc(g.Spec.Addresses, hasValue):
		return problemf(v1.GatewayReasonUnsupportedAddress, "Fairlead cannot choose the address. Remove spec.addresses.")
	case ptr.Deref(g.Spec.Infrastructure, v1.GatewayInfrastructure{}).ParametersRef != nil:
		return problemf(v1.GatewayReasonInvalidParameters, "Fairlead has no parameters. Remove spec.infrastructure.parametersRef.")
	case g.Spec.TLS != nil:
		return problemf(v1.GatewayReasonInvalid, "Fairlead neither verifies nor presents client certificates here. Remove spec.tls.")
	}
	return nil
}

// addCertificates returns the first problem with a listener's certificates. A Secret that has become invalid keeps
// its previous certificate, but not one whose grant has ended.
func (p *GatewayPlan) addCertificates(c Cluster, l *listener, secrets Secrets) (first *problem) {
	if len(l.certificateRefs()) == 0 {
		return problemf(v1.ListenerReasonInvalidCertificateRef, "An HTTPS listener needs tls.certificateRefs.")
	}
	for _, ref := range l.certificateRefs() {
		name, denied := secretOf(c, p.gateway, ref)
		if first = cmp.Or(first, denied); denied != nil {
			continue
		}
		id := digest(name.String())
		pair, err := keyPairOf(secrets.Current[name], secrets.Now)
		if err != nil {
			first = cmp.Or(first, problemf(v1.ListenerReasonInvalidCertificateRef, "Cannot use the Secret %s: %v.", name, err))
			pair = secrets.Served[id]
			err = pair.check(secrets.Now)
		}
		if err == nil && !slices.ContainsFunc(p.Certificates, func(other Certificate) bool { return other.ID == id }) {
			p.Certificates = append(p.Certificates, Certificate{id, pair})
		}
	}
	return first
}

func keyPairOf(s *corev1.Secret, now time.Time) (KeyPair, error) {
	if s == nil {
		return KeyPair{}, errors.New("it does not exist")
	}
	pair := KeyPair{s.Data[corev1.TLSCertKey], s.Data[corev1.TLSPrivateKeyKey]}
	return pair, pair.check(now)
}

// Resolved reports whether all certificates are valid.
func (p *GatewayPlan) Resolved() bool {
	return !slices.ContainsFunc(p.listeners, func(l *listener) bool { return p.unresolved[l] != nil })
}

// Running is the state of a Gateway's pods and Service.
type Running struct {
	Addresses []v1.GatewayStatusAddress
	Ready     bool  // a pod serves the plan
	Err       error // why they could not be created or changed
}

func (r Running) problem() *problem {
	switch {
	case r.Err != nil:
		return problemf(v1.GatewayReasonNoResources, "%v", r.Err)
	case !r.Ready:
		return problemf(v1.GatewayReasonPending, "No pod with the current listeners is ready yet.")
	case len(r.Addresses) == 0:
		return problemf(v1.GatewayReasonAddressNotAssigned, "The Gateway's Service has no address yet.")
	}
	return nil
}

// Status returns the Gateway's status, given the routes that name it. It keeps the conditions of other controllers.
func (p *GatewayPlan) Status(c Cluster, routes []*Route, running Running) v1.GatewayStatus {
	g := p.gateway
	old := g.Status.DeepCopy()
	status := v1.GatewayStatus{Addresses: running.Addresses, Conditions: old.Conditions}
	counts := countAttached(c, g, routes)
	var invalid *problem
	for _, l := range p.listeners {
		s := v1.ListenerStatus{Name: l.Name, AttachedRoutes: counts[l.Name], SupportedKinds: []v1.RouteGroupKind{}}
		if i := slices.IndexFunc(old.Listeners, func(s v1.ListenerStatus) bool { return s.Name == l.Name }); i >= 0 {
			s.Conditions = old.Listeners[i].Conditions
		}
		for _, kind := range l.kinds {
			s.SupportedKinds = append(s.SupportedKinds, v1.RouteGroupKind{Group: new(v1.Group(v1.GroupName)), Kind: v1.Kind(kind)})
		}
		setCondition(&s.Conditions, v1.ListenerConditionAccepted, g.Generation, l.refusal)
		setCondition(&s.Conditions, v1.ListenerConditionResolvedRefs, g.Generation, cmp.Or(p.unresolved[l], l.invalidKinds))
		setCondition(&s.Conditions, v1.ListenerConditionProgrammed, g.Generation, p.listenerProblem(l, running))
		if status.Listeners = append(status.Listeners, s); l.refusal != nil {
			invalid = problemf(v1.GatewayReasonListenersNotValid, "Listener %s: %s", l.Name, l.refusal.message)
		}
	}
	if len(p.Ports) == 0 {
		refusal := cmp.Or(p.refusal, invalid)
		setCondition(&status.Conditions, v1.GatewayConditionAccepted, g.Generation, refusal)
		setCondition(&status.Conditions, v1.GatewayConditionProgrammed, g.Generation, problemf(v1.GatewayReasonInvalid, "%s", refusal.message))
		return status
	}
	setCondition(&status.Conditions, v1.GatewayConditionAccepted, g.Generation, nil)
	if accepted := meta.FindStatusCondition(status.Conditions, string(v1.GatewayConditionAccepted)); invalid != nil {
		accepted.Status, accepted.Reason, accepted.Message = metav1.ConditionTrue, invalid.reason, invalid.message
	}
	setCondition(&status.Conditions, v1.GatewayConditionProgrammed, g.Generation, running.problem())
	return status
}

func (p *GatewayPlan) listenerProblem(l *listener, running Running) *problem {
	if cause := cmp.Or(l.refusal, p.refusal, p.unresolved[l]); cause != nil {
		return problemf(v1.ListenerReasonInvalid, "%s", cause.message)
	}
	if cause := running.problem(); cause != nil {
		return problemf(v1.ListenerReasonPending, "%s", cause.message)
	}
	return nil
}

func countAttached(c Cluster, g *v1.Gateway, routes []*Route) map[v1.SectionName]int32 {
	counts := map[v1.SectionName]int32{}
	for _, r := range routes {
		names := map[v1.SectionName]bool{} // several references may select one listener
		for _, ref := range r.ParentRefs {
			if kind, name := r.parentOf(ref); kind != gatewayParent || name != nameOf(g) {
				continue
			}
			attached, _ := attach(c, r, ref, g)
			for _, a := range attached {
				names[a.Name] = true
			}
		}
		for name := range names {
			counts[name]++
		}
	}
	return counts
}
