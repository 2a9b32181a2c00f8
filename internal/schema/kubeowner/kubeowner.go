// Package kubeowner names the Kubernetes objects that own Fairlead's configuration. An owner is stored as the set of
// manifests that created a resource, workload or secret, so it is pruned like any other set.
package kubeowner

import (
	"cmp"
	"context"
	"strings"
)

const (
	scheme      = "kubernetes://"
	noNamespace = "_" // not a valid name
)

// Object is a Kubernetes object.
type Object struct {
	Source    string // the Source of its cluster
	Namespace string // empty if it is cluster-wide
	Resource  string // as kubectl accepts it, such as httproutes.gateway.networking.k8s.io
	Name      string
	// Part, if set, distinguishes several things that are derived from the object, and are pruned separately.
	Part string
}

// SetOfCluster returns the set that includes those of all objects of a source.
func SetOfCluster(source string) string { return scheme + source }

// Set returns the name of the object's set of manifests.
func (o Object) Set() string {
	return strings.TrimSuffix(strings.Join([]string{SetOfCluster(o.Source), cmp.Or(o.Namespace, noNamespace), o.Resource, o.Name, o.Part}, "/"), "/")
}

// IsReserved reports whether only a cluster's controller may apply a set.
func IsReserved(set string) bool { return strings.HasPrefix(set, scheme) }

// Parse is the inverse of [Object.Set].
func Parse(set string) (o Object, ok bool) {
	parts := strings.Split(strings.TrimPrefix(set, scheme), "/")
	if !IsReserved(set) || len(parts) < 4 {
		return o, false
	}
	return Object{parts[0], strings.TrimPrefix(parts[1], noNamespace), parts[2], parts[3], strings.Join(parts[4:], "/")}, true
}

// Arguments returns what selects the object in a kubectl command.
func (o Object) Arguments() string {
	if o.Namespace == "" {
		return o.Resource + "/" + o.Name
	}
	return "-n " + o.Namespace + " " + o.Resource + "/" + o.Name
}

type contextKey struct{}

// NewContext marks the calls with the result as made for o. No client of the network API can do that.
func NewContext(ctx context.Context, o Object) context.Context {
	return context.WithValue(ctx, contextKey{}, o)
}

// FromContext returns the object for which a call is made, if any.
func FromContext(ctx context.Context) (Object, bool) {
	o, ok := ctx.Value(contextKey{}).(Object)
	return o, ok
}
