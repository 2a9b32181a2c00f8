package kubecontrol

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/intstr"
	v1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"

	"github.com/fairlead-platform/fairlead/internal/kubecontrol/gatewayapi"
)

// Each Gateway gets a StatefulSet, a Service and a Secret in the controller's namespace, so that it has an address of
// its own, and no other Gateway's routes or keys. The first two come from the chart's template.

const (
	gatewayLabel = "fairlead.dev/gateway" // has the dedicated name
	// ownerAnnotation has the Gateway's NAMESPACE/NAME. An owner reference cannot lead to another namespace.
	ownerAnnotation = "fairlead.dev/gateway-owner"
	certificatesDir = "/etc/fairlead/listeners"
	// httpsPort is that of the pods. The template declares the one for HTTP.
	httpsPort = 8443
)

var statefulSetsResource = appsv1.SchemeGroupVersion.WithResource("statefulsets")

func (g *gatewayAPI) dedicatedName(gateway types.NamespacedName) types.NamespacedName {
	return types.NamespacedName{Namespace: g.settings.GetNamespace(), Name: gatewayapi.DedicatedName(g.source, gateway)}
}

// gatewayOf returns the Gateway for which the controller has created an object.
func (g *gatewayAPI) gatewayOf(o metav1.Object) (types.NamespacedName, bool) {
	namespace, name, found := strings.Cut(o.GetAnnotations()[ownerAnnotation], "/")
	gateway := types.NamespacedName{Namespace: namespace, Name: name}
	return gateway, found && g.dedicatedName(gateway) == nameOf(o)
}

func (g *gatewayAPI) reconcileGateway(ctx context.Context, name types.NamespacedName) (again time.Duration, _ error) {
	gateway, dedicated := g.Gateway(name), g.dedicatedName(name)
	if gateway == nil {
		return 0, g.deleteDedicated(ctx, dedicated)
	}
	secrets, err := g.readCertificates(ctx, gateway)
	if err != nil {
		return 0, err
	}
	plan := gatewayapi.PlanGateway(g, gateway, secrets)
	var running gatewayapi.Running
	if len(plan.Ports) > 0 {
		running = g.runDedicated(ctx, name, plan)
	}
	var routes []*gatewayapi.Route
	for _, k := range g.routes {
		routes = append(routes, k.objects.indexed(byGateway, name.String())...)
	}
	if again = recheckInterval; !plan.Resolved() {
		again = pendingInterval
	}
	return again, errors.Join(running.Err, g.gateways.writeStatus(ctx, gateway, gateway.Status, plan.Status(g, routes, running)))
}

// deleteDedicated deletes the StatefulSet last, because its presence brings another attempt.
func (g *gatewayAPI) deleteDedicated(ctx context.Context, name types.NamespacedName) error {
	if g.pods.get(name) == nil && g.services.get(name) == nil {
		return nil
	}
	for _, resource := range []schema.GroupVersionResource{servicesResource, secretsResource, statefulSetsResource} {
		err := g.kube.Resource(resource).Namespace(name.Namespace).Delete(ctx, name.Name, metav1.DeleteOptions{})
		if err != nil && !apierrors.IsNotFound(err) {
			return err
		}
	}
	return nil
}

func (g *gatewayAPI) readCertificates(ctx context.Context, gateway *v1.Gateway) (gatewayapi.Secrets, error) {
	secrets := gatewayapi.Secrets{Current: map[types.NamespacedName]*corev1.Secret{}, Served: map[string]gatewayapi.KeyPair{}, Now: time.Now()}
	served, err := read[corev1.Secret](ctx, g.controller, secretsResource, g.dedicatedName(nameOf(gateway)))
	for _, name := range gatewayapi.SecretsOf(g, gateway) {
		if err == nil {
			secrets.Current[name], err = read[corev1.Secret](ctx, g.controller, secretsResource, name)
		}
	}
	for key, certificate := range cmp.Or(served, &corev1.Secret{}).Data {
		if id, ok := strings.CutSuffix(key, ".crt"); ok {
			secrets.Served[id] = gatewayapi.KeyPair{Certificate: certificate, Key: served.Data[id+".key"]}
		}
	}
	return secrets, err
}

// dedicatedObjects are what runs for one Gateway.
type dedicatedObjects struct {
	pods    appsv1.StatefulSet
	service corev1.Service
	secret  corev1.Secret
}

func (g *gatewayAPI) runDedicated(ctx context.Context, gateway types.NamespacedName, plan *gatewayapi.GatewayPlan) gatewayapi.Running {
	o, err := g.readTemplate(ctx)
	if err != nil {
		return gatewayapi.Running{Err: err}
	}
	o.name(gateway, g.dedicatedName(gateway))
	o.serve(plan)
	// The Service comes first, so that the Secret never exists alone, where nothing would delete it.
	service, err := serverApply(ctx, g.controller, servicesResource, &o.service)
	if err != nil {
		return gatewayapi.Running{Err: err}
	}
	running := gatewayapi.Running{Addresses: addressesOf(service)}
	if _, running.Err = serverApply(ctx, g.controller, secretsResource, &o.secret); running.Err != nil {
		return running
	}
	pods, err := serverApply(ctx, g.controller, statefulSetsResource, &o.pods)
	running.Ready, running.Err = err == nil && servesCurrentSpec(pods), err
	return running
}

// servesCurrentSpec reports whether some ready pod must have the current template.
func servesCurrentSpec(s *appsv1.StatefulSet) bool {
	outdated := s.Status.Replicas - s.Status.UpdatedReplicas
	return s.Status.ObservedGeneration == s.Generation && s.Status.ReadyReplicas > outdated
}

func (g *gatewayAPI) readTemplate(ctx context.Context) (*dedicatedObjects, error) {
	name := types.NamespacedName{Namespace: g.settings.GetNamespace(), Name: g.settings.GetGatewayTemplate()}
	template, err := read[corev1.ConfigMap](ctx, g.controller, configMapsResource, name)
	if err == nil && template == nil {
		err = errors.New("it does not exist")
	}
	o := &dedicatedObjects{secret: corev1.Secret{APIVersion: "v1", Kind: "Secret"}}
	if err == nil {
		err = errors.Join(yaml.Unmarshal([]byte(template.Data["statefulset.yaml"]), &o.pods), yaml.Unmarshal([]byte(template.Data["service.yaml"]), &o.service))
	}
	if err == nil && (o.pods.Spec.Selector == nil || len(o.pods.Spec.Template.Spec.Containers) == 0) {
		err = errors.New("its statefulset.yaml has no selector or container")
	}
	if err != nil {
		return nil, fmt.Errorf("cannot use the ConfigMap %s: %w", name, err)
	}
	return o, nil
}

// name makes the objects those of one Gateway.
func (o *dedicatedObjects) name(gateway, dedicated types.NamespacedName) {
	with := func(m map[string]string, key, value string) map[string]string {
		out := map[string]string{key: value}
		maps.Copy(out, m)
		return out
	}
	for _, m := range []*metav1.ObjectMeta{&o.pods.ObjectMeta, &o.service.ObjectMeta, &o.secret.ObjectMeta} {
		m.Namespace, m.Name = dedicated.Namespace, dedicated.Name
		m.Annotations = with(m.Annotations, ownerAnnotation, gateway.String())
	}
	for _, labels := range []*map[string]string{
		&o.pods.Labels, &o.pods.Spec.Selector.MatchLabels, &o.pods.Spec.Template.Labels, &o.service.Labels, &o.service.Spec.Selector, &o.secret.Labels,
	} {
		*labels = with(*labels, gatewayLabel, dedicated.Name)
	}
	o.pods.Spec.ServiceName = dedicated.Name
	container := &o.pods.Spec.Template.Spec.Containers[0]
	container.Args = append(container.Args, "--dedicated="+dedicated.Name)
}

// serve adds the listeners and certificates of a plan. Pods read a renewed certificate from their volume, but are
// replaced when the list of Secrets changes.
func (o *dedicatedObjects) serve(plan *gatewayapi.GatewayPlan) {
	o.service.Spec.Ports = nil
	for _, scheme := range slices.Sorted(maps.Keys(plan.Ports)) {
		o.service.Spec.Ports = append(o.service.Spec.Ports, corev1.ServicePort{
			Name: scheme, Protocol: corev1.ProtocolTCP, Port: plan.Ports[scheme], TargetPort: intstr.FromString(scheme),
		})
	}
	if len(plan.Certificates) == 0 {
		return
	}
	pod := &o.pods.Spec.Template.Spec
	container := &pod.Containers[0]
	pod.Volumes = append(pod.Volumes, corev1.Volume{Name: "listeners", Secret: &corev1.SecretVolumeSource{SecretName: o.secret.Name}})
	container.VolumeMounts = append(container.VolumeMounts, corev1.VolumeMount{Name: "listeners", MountPath: certificatesDir, ReadOnly: true})
	container.Ports = append(container.Ports, corev1.ContainerPort{Name: "https", Protocol: corev1.ProtocolTCP, ContainerPort: httpsPort})
	container.Args = append(container.Args, fmt.Sprint("--https=:", httpsPort), "--https-redirect=false")
	o.secret.Data = map[string][]byte{}
	for _, c := range plan.Certificates {
		o.secret.Data[c.ID+".crt"], o.secret.Data[c.ID+".key"] = c.Certificate, c.Key
		container.Args = append(container.Args, "--tls-cert="+certificatesDir+"/"+c.ID+".crt", "--tls-key="+certificatesDir+"/"+c.ID+".key")
	}
}

func addressesOf(s *corev1.Service) (addresses []v1.GatewayStatusAddress) {
	add := func(t v1.AddressType, value string) {
		if value != "" {
			addresses = append(addresses, v1.GatewayStatusAddress{Type: &t, Value: value})
		}
	}
	if s.Spec.Type != corev1.ServiceTypeLoadBalancer {
		add(v1.IPAddressType, s.Spec.ClusterIP)
	}
	for _, ingress := range s.Status.LoadBalancer.Ingress {
		add(v1.IPAddressType, ingress.IP)
		add(v1.HostnameAddressType, ingress.Hostname)
	}
	return addresses
}

// serverApply makes an object have the fields of the given one, and returns the result.
func serverApply[T any](ctx context.Context, c *controller, resource schema.GroupVersionResource, object *T) (*T, error) {
	fields, err := runtime.DefaultUnstructuredConverter.ToUnstructured(object)
	if err != nil {
		return nil, err
	}
	delete(fields, "status")
	u := &unstructured.Unstructured{Object: fields}
	applied, err := c.kube.Resource(resource).Namespace(u.GetNamespace()).Apply(ctx, u.GetName(), u, metav1.ApplyOptions{FieldManager: "fairlead", Force: true})
	if err != nil {
		return nil, fmt.Errorf("cannot apply the %s %s: %w", u.GetKind(), u.GetName(), err)
	}
	return typed[T](applied)
}
