package kubecontrol

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"regexp"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/deploy/manifest"
	"github.com/fairlead-platform/fairlead/internal/schema/apikind"
	"github.com/fairlead-platform/fairlead/internal/schema/kubeowner"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// unusedAfter is long enough for every custom resource to have asked for its secrets again.
const unusedAfter = 4 * recheckInterval

// secretCopies copies to Fairlead the Secrets and ConfigMaps that custom resources use. Each copy belongs to its
// original, since several workloads may share it.
type secretCopies struct {
	*controller
	mu       sync.Mutex
	started  time.Time
	lastUsed map[kubeowner.Object]time.Time
}

func newSecretCopies(c *controller) *secretCopies {
	return &secretCopies{controller: c, started: time.Now(), lastUsed: map[kubeowner.Object]time.Time{}}
}

// provide stores the secrets that d attaches, and fills in its credentials. It returns what changes whenever one of
// them does, without revealing a value. ctx has the identity of d's owner.
func (s *secretCopies) provide(ctx context.Context, owner kubeowner.Object, d *declaration) (versions []any, err error) {
	for _, a := range d.attachments() {
		if a.Kind != workload.AttachedSecret && a.Kind != workload.AttachedPullSecret {
			continue
		}
		version, err := s.copy(ctx, owner.Namespace, a.Name)
		if err != nil {
			return nil, err
		}
		versions = append(versions, version)
	}
	for _, r := range d.Resources {
		_, spec := apikind.SpecOf(r)
		apikind.EditCredentials(spec, func(path, reference string) string {
			value, version, readErr := s.credential(ctx, cmp.Or(owner.Namespace, s.settings.GetNamespace()), path, reference)
			versions, err = append(versions, version), cmp.Or(err, readErr)
			return value
		})
	}
	return versions, err
}

var secretReference = regexp.MustCompile(`^\$\{secret:([a-z0-9.-]+)/([\w.-]+)\}$`)

func (s *secretCopies) credential(ctx context.Context, namespace, path, text string) (value, version string, _ error) {
	m := secretReference.FindStringSubmatch(text)
	if scheme, _ := manifest.ParseReference(text); scheme != "" {
		return "", "", invalidf("write ${secret:NAME/KEY}", "%s: a custom resource cannot read a variable or a file", path)
	} else if m == nil {
		return text, "", nil
	}
	secret, err := read[corev1.Secret](ctx, s.controller, secretsResource, types.NamespacedName{Namespace: namespace, Name: m[1]})
	if err != nil {
		return "", "", err
	}
	if secret == nil || secret.Data[m[2]] == nil {
		return "", "", invalidf("", "%s: the namespace %s has no Secret %s with the key %s", path, namespace, m[1], m[2])
	}
	return string(secret.Data[m[2]]), secret.ResourceVersion, nil
}

// copy returns the latest version of a secret. If the namespace has no such object, Fairlead's own secret stays as it is.
func (s *secretCopies) copy(ctx context.Context, namespace, name string) (version int32, _ error) {
	original, values, err := s.readOriginal(ctx, namespace, name)
	if err != nil {
		return 0, err
	}
	s.mu.Lock()
	s.lastUsed[original] = time.Now()
	s.mu.Unlock()
	if values != nil {
		if err := s.store(kubeowner.NewContext(ctx, original), &pb.SetSecretRequest{Name: name, Namespace: namespace, Values: values}); err != nil {
			return 0, err
		}
	}
	stored, err := s.api.secrets.GetSecret(ctx, &pb.GetSecretRequest{Name: name})
	for _, v := range stored.GetSecret().GetVersions() {
		version = v.GetVersion()
	}
	return version, ignoreNotFound(err) // the deploy reports that
}

// readOriginal returns nil values if there is no such object.
func (s *secretCopies) readOriginal(ctx context.Context, namespace, secret string) (_ kubeowner.Object, values map[string][]byte, _ error) {
	short, isConfigMap := strings.CutPrefix(secret, rbac.ConfigMapPrefix)
	name := types.NamespacedName{Namespace: namespace, Name: short}
	if !isConfigMap {
		original, err := read[corev1.Secret](ctx, s.controller, secretsResource, name)
		return s.owner(secretsResource, name), cmp.Or(original, &corev1.Secret{}).Data, err
	}
	original, err := read[corev1.ConfigMap](ctx, s.controller, configMapsResource, name)
	if original != nil {
		values = map[string][]byte{}
		maps.Copy(values, original.BinaryData)
		for key, text := range original.Data {
			values[key] = []byte(text)
		}
	}
	return s.owner(configMapsResource, name), values, err
}

// store tries a dry run first, because even a call that changes nothing gets an audit record.
func (s *secretCopies) store(ctx context.Context, secret *pb.SetSecretRequest) error {
	req := &pb.ApplyResourcesRequest{Secrets: []*pb.SetSecretRequest{secret}, DryRun: true}
	preview, err := s.api.apply(ctx, req)
	if err != nil || preview.GetResults()[0].GetAction() == pb.ResourceResult_ACTION_UNCHANGED {
		return err
	}
	req.DryRun = false
	_, err = s.api.apply(ctx, req)
	return err
}

// sweep deletes the copies that no custom resource has asked for, once no revision needs them.
func (s *secretCopies) sweep(ctx context.Context, members map[string]kubeowner.Object) (err error) {
	s.mu.Lock()
	maps.DeleteFunc(s.lastUsed, func(_ kubeowner.Object, at time.Time) bool { return time.Since(at) > unusedAfter })
	used := maps.Clone(s.lastUsed)
	s.mu.Unlock()
	for key, owner := range members {
		name, isSecret := strings.CutPrefix(key, "Secret/")
		if _, isUsed := used[owner]; !isSecret || isUsed || time.Since(s.started) < unusedAfter {
			continue
		}
		ctx := s.api.asCluster(ctx, owner)
		stored, sweepErr := s.api.secrets.GetSecret(ctx, &pb.GetSecretRequest{Name: name})
		if sweepErr == nil && len(stored.GetSecret().GetUsers()) == 0 {
			_, sweepErr = s.api.secrets.DeleteSecret(ctx, &pb.DeleteSecretRequest{Name: name})
		}
		err = errors.Join(err, ignoreNotFound(sweepErr))
	}
	return err
}
