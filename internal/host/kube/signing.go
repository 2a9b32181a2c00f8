package kube

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
)

// This file signs the objects that the runtime creates, to detect forgeries. Whoever can write in one namespace can copy the runtime's labels,
// so instances and claims carry a signature. Its key is a Secret in the default namespace, which outlasts the state directory.

const (
	annotationSignature = "fairlead.dev/signature"
	keySigning          = "key" // in the signing key's Secret
)

// signature returns the signature of an object. subject is its instance or volume, and content is an instance's record.
func (d *Driver) signature(o metav1.Object, subject string, content []byte) string {
	mac := hmac.New(sha256.New, d.signingKey)
	fmt.Fprintf(mac, "%q %q %q %s", o.GetNamespace(), o.GetName(), subject, content)
	return hex.EncodeToString(mac.Sum(nil))
}

func (d *Driver) isSigned(o metav1.Object, subject string, content []byte) bool {
	return hmac.Equal([]byte(o.GetAnnotations()[annotationSignature]), []byte(d.signature(o, subject, content)))
}

// getSigningKey returns the key's Secret. If that fails, it still returns the Secret's name and namespace.
func (d *Driver) getSigningKey(ctx context.Context) (*corev1.Secret, error) {
	s := &corev1.Secret{Immutable: new(true)}
	s.Namespace, s.Name = d.cfg.Allow.namespaces()[0], objectName("fairlead-signing-key", shortHash(d.owner().String()))
	return s, d.core.Get().Namespace(s.Namespace).Resource("secrets").Name(s.Name).Timeout(kubeconfig.RequestTimeout).MaxRetries(0).Do(ctx).Into(s)
}

// loadSigningKey reads or generates the key. It fails if instances have outlasted their key, because they would
// otherwise be deleted as forgeries.
func (d *Driver) loadSigningKey(ctx context.Context) (lost error) {
	stored, err := d.getSigningKey(ctx)
	if d.signingKey = stored.Data[keySigning]; !apierrors.IsNotFound(err) {
		return err
	}
	for _, namespace := range d.cfg.Allow.namespaces() {
		if err := d.owned(d.core, "secrets", namespace).List(ctx, func(runtime.Object) {
			lost = errcode.New(errcode.Invalid, "", "cannot verify the pods in namespace %s without the Secret %s/%s; restore that, or copy it from the "+
				"former default namespace. To replace the pods instead, run `kubectl delete secrets -n %[1]s -l %[4]s`",
				namespace, stored.Namespace, stored.Name, d.owner())
		}); err != nil && !d.concernsOneNamespace(err) {
			return err
		}
	}
	if lost == nil {
		d.signingKey = []byte(rand.Text())
		d.keepSigningKey(ctx)
	}
	return lost
}

// keepSigningKey stores the key if its Secret is missing. It only logs a failure, because running pods do not need the Secret.
func (d *Driver) keepSigningKey(ctx context.Context) {
	s, err := d.getSigningKey(ctx)
	if !apierrors.IsNotFound(err) {
		return
	}
	s.Data = map[string][]byte{keySigning: d.signingKey}
	if err := d.write(ctx, d.core.Post().Namespace(s.Namespace).Resource("secrets").Body(s), nil); err != nil {
		d.cfg.Log.Warn("cannot store the signing key, which the runtime needs to take over its pods after a restart", "error", err)
	}
}
