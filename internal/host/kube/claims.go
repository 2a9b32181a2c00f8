package kube

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

const (
	resourceClaims   = "persistentvolumeclaims"
	annotationVolume = "fairlead.dev/volume" // names a claim's volume, if that is not the claim's own name
	volumeGroup      = 65534                 // if pods had different fsGroups, each would take a shared volume from the others
)

// claim is a PersistentVolumeClaim in one of the runtime's namespaces. Those that the runtime has created are managed
// volumes, and those that its [Policy] allows are declared ones.
type claim struct {
	*corev1.PersistentVolumeClaim
	volume string // empty if it is not allowed, or another claim has its name
	own    bool
}

// claimName returns the name of a new volume's claim. Volumes can have names that claims cannot, such as db_data.
func claimName(volume string) string {
	if len(validation.IsDNS1123Subdomain(volume)) == 0 {
		return volume
	}
	return objectName("volume-"+strings.NewReplacer("_", "-", ".", "-").Replace(strings.ToLower(volume)), shortHash(volume))
}

func (p Policy) allowsClaim(workload string, c claim) bool {
	return c.own || slices.ContainsFunc(p.Claims, func(entry string) bool {
		return allows(entry, c.Name, workload) || allows(entry, c.Namespace+"/"+c.Name, workload)
	})
}

// listClaims updates d.claims. A volume's name means the same data in all namespaces, so if several claims have it,
// only the first counts: the one that the runtime has signed, or else the oldest. One that only has the runtime's labels
// comes last.
func (d *Driver) listClaims(ctx context.Context) error {
	d.listing.Lock()
	defer d.listing.Unlock()
	ctx, cancel := context.WithTimeout(ctx, kubeconfig.RequestTimeout)
	defer cancel()
	all, known, taken := []claim{}, []string{}, map[string]bool{}
	for _, namespace := range d.cfg.Allow.namespaces() {
		if err := (&kubeconfig.Stream{Client: d.core, Resource: resourceClaims, Namespace: namespace}).List(ctx, func(o runtime.Object) {
			c := claim{PersistentVolumeClaim: o.(*corev1.PersistentVolumeClaim)}
			c.own = d.owner().AsSelector().Matches(labels.Set(c.Labels))
			all = append(all, c)
		}); d.concernsOneNamespace(err) { // its claims have not vanished
			for _, c := range *cmp.Or(d.claims.Load(), new([]claim)) {
				if c.Namespace == namespace {
					all = append(all, claim{PersistentVolumeClaim: c.PersistentVolumeClaim, own: c.own})
				}
			}
		} else if err != nil {
			return err
		}
	}
	rank := func(c claim) string {
		return fmt.Sprint(!d.isSigned(c, c.Annotations[annotationVolume], nil), c.own, c.CreationTimestamp.Unix())
	}
	slices.SortStableFunc(all, func(a, b claim) int { return cmp.Compare(rank(a), rank(b)) })
	for i, c := range all {
		if name := cmp.Or(c.Annotations[annotationVolume], c.Name); !taken[name] && d.cfg.Allow.allowsClaim("", c) && workload.CheckVolumeName(name) == nil {
			if all[i].volume, taken[name] = name, true; c.DeletionTimestamp == nil || d.claims.Load() == nil { // not again after DeleteVolume
				known = append(known, name)
			}
		}
	}
	if len(known) > 0 {
		d.cfg.KnownVolumes(known...)
	}
	d.claims.Store(&all)
	return nil
}

// findClaim returns the first claim that matches, or the zero value.
func (d *Driver) findClaim(matches func(claim) bool) claim {
	all := *d.claims.Load()
	if i := slices.IndexFunc(all, matches); i >= 0 {
		return all[i]
	}
	return claim{}
}

func (d *Driver) claimOf(volume string) claim {
	return d.findClaim(func(c claim) bool { return c.volume == volume })
}

// Volumes names the volumes that have a claim, unless that is being deleted. It must be called after [Driver.Load].
func (d *Driver) Volumes() (declared, managed []string) {
	byOwn := map[bool][]string{}
	for _, c := range *d.claims.Load() {
		if c.volume != "" && c.DeletionTimestamp == nil {
			byOwn[c.own] = append(byOwn[c.own], c.volume)
		}
	}
	return byOwn[false], byOwn[true]
}

// claimFor returns the claim that a workload in a namespace gets for a volume. If there is none, it returns the zero
// value, or with create, creates one for a volume that is new. An empty workload stands for any.
func (d *Driver) claimFor(ctx context.Context, workloadName, namespace, volume string, create bool) (c claim, err error) {
	refuse := func(format string, args ...any) error {
		return errcode.New(errcode.Invalid, "", "cannot mount volume %s: %s", volume, fmt.Sprintf(format, args...))
	}
	d.creating.Lock()
	defer d.creating.Unlock()
	if err := d.listClaims(ctx); err != nil {
		return c, errcode.New(errcode.Unavailable, "", "%w", err).WithReason(string(fleet.WaitAPIServer))
	}
	c = cmp.Or(d.claimOf(volume), d.findClaim(func(c claim) bool { return c.Namespace == namespace && c.Name == claimName(volume) }))
	switch {
	case c == claim{} && create && (!workload.CanManageVolume(volume) || slices.Contains(d.cfg.KnownVolumes(), volume)):
		err = refuse("its claim is gone; restore it, or start afresh with `fairlead volume delete %s --force`", volume)
	case c == claim{} && create:
		c.PersistentVolumeClaim = &corev1.PersistentVolumeClaim{Spec: corev1.PersistentVolumeClaimSpec{StorageClassName: d.cfg.StorageClass}}
		c.Name, c.Labels, c.Annotations = claimName(volume), d.owner(), labels.Set{annotationVolume: volume} // nothing owns it
		c.Namespace = namespace
		c.Annotations[annotationSignature] = d.signature(c, volume, nil)
		c.Spec.AccessModes = []corev1.PersistentVolumeAccessMode{corev1.ReadWriteOnce}
		c.Spec.Resources.Requests = corev1.ResourceList{corev1.ResourceStorage: *resource.NewQuantity(d.cfg.VolumeBytes, resource.BinarySI)}
		err = cmp.Or(d.write(ctx, d.core.Post().Namespace(namespace).Resource(resourceClaims).Body(c.PersistentVolumeClaim), nil), d.listClaims(ctx))
	case c == claim{}:
	case c.volume != volume || !d.cfg.Allow.allowsClaim(workloadName, c):
		err = refuse("this workload may not use the claim %s/%s; choose another name, or ask the runtime's operator to add it "+
			"to runtime.allow.claims", c.Namespace, c.Name)
	case c.DeletionTimestamp != nil:
		err = refuse("its claim %s/%s is being deleted", c.Namespace, c.Name)
	case c.Namespace != namespace:
		err = refuse("its data is in namespace %s; %s", c.Namespace, workload.VolumeMoveHint)
	}
	return c, err
}

// addClaims gives the pod its claims. It also keeps the pod on the node of the others that have those volumes, if only
// one node can attach them, or if they rely on file locks to write beside each other.
func (p *Pod) addClaims(ctx context.Context) error {
	t, spec := p.ref.Template, &p.spec.Spec
	peers := metav1.LabelSelectorRequirement{Key: LabelRevisionUID, Operator: metav1.LabelSelectorOpIn}
	for _, name := range t.VolumeNames() {
		c, err := p.d.claimFor(ctx, p.spec.Labels[LabelWorkload], p.namespace, name, true)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(spec.Volumes, func(v corev1.Volume) bool { return v.Name == objectName("claim", shortHash(name)) })
		spec.Volumes[i].PersistentVolumeClaim.ClaimName = c.Name
		oneNode := !slices.Contains(c.Spec.AccessModes, corev1.ReadWriteMany) && !slices.Contains(c.Spec.AccessModes, corev1.ReadOnlyMany)
		for _, other := range p.d.allPods() {
			other.mu.Lock()
			if slices.ContainsFunc(other.ref.Template.AllVolumes(), func(v workload.VolumeMount) bool {
				return v.Name == name && (oneNode || slices.ContainsFunc(t.AllVolumes(), v.ConflictsWith))
			}) {
				peers.Values = append(peers.Values, other.revisionUID, p.revisionUID) // a pod that matches its own term may be the first
			}
			other.mu.Unlock()
		}
	}
	if peers.Values = slices.Compact(slices.Sorted(slices.Values(peers.Values))); len(peers.Values) > 0 {
		spec.Affinity = &corev1.Affinity{PodAffinity: &corev1.PodAffinity{RequiredDuringSchedulingIgnoredDuringExecution: []corev1.PodAffinityTerm{{
			TopologyKey: corev1.LabelHostname, LabelSelector: &metav1.LabelSelector{MatchExpressions: []metav1.LabelSelectorRequirement{peers}},
		}}}} // one term, because the scheduler wants a single pod to match them all
	}
	return nil
}

// explainClaims reports whether the pod waits for a claim to be bound, and looks for the cause in the claim's events.
func (p *Pod) explainClaims(ctx context.Context) bool {
	p.mu.Lock()
	names, waiting, was, detail := p.ref.Template.VolumeNames(), p.object != nil && p.status.Node == "", p.unbound, ""
	p.mu.Unlock()
	for _, name := range names {
		if c := p.d.claimOf(name); waiting && c.volume != "" && c.Status.Phase != corev1.ClaimBound {
			detail, p.eventsDue = fmt.Sprintf("the claim %s/%s is %s", c.Namespace, c.Name, c.Status.Phase), time.Now().Add(2*time.Second)
			if events := p.events(ctx, "involvedObject.uid="+string(c.UID)); len(events) > 0 {
				detail += ": " + withMessage(events[len(events)-1].Reason, events[len(events)-1].Message)
			}
		}
	}
	if detail != was {
		p.update(func() { p.unbound = detail })
	}
	return detail != ""
}

// DeleteVolume deletes the claim of a managed volume, if it has one. It refuses while any pod uses the claim, because
// Kubernetes would then delete the data once that pod has ended.
func (d *Driver) DeleteVolume(ctx context.Context, volume string) (inUse error) {
	c := d.claimOf(volume)
	if !c.own {
		return nil
	}
	err := (&kubeconfig.Stream{Client: d.core, Resource: "pods", Namespace: c.Namespace}).List(ctx, func(object runtime.Object) {
		if pod := object.(*corev1.Pod); !isFinished(pod) && slices.ContainsFunc(pod.Spec.Volumes, func(v corev1.Volume) bool {
			return v.PersistentVolumeClaim != nil && v.PersistentVolumeClaim.ClaimName == c.Name
		}) {
			inUse = errcode.New(errcode.Conflict, "try again once it has ended", "volume %s is in use by pod %s/%s", volume, pod.Namespace, pod.Name)
		}
	})
	if err == nil && inUse == nil {
		req := d.core.Delete().Namespace(c.Namespace).Resource(resourceClaims).Name(c.Name)
		err = cmp.Or(d.write(ctx, req.Body(metav1.NewPreconditionDeleteOptions(string(c.UID))), nil), d.listClaims(ctx))
	}
	return cmp.Or(inUse, err)
}
