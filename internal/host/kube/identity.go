package kube

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/naming"
)

// This file gives pods their certificates, and attaches them to the proxies on their nodes.

const (
	// IdentityDir is where a pod's containers find its certificate.
	IdentityDir = "/run/fairlead/identity"
	// labelMTLS lets a NetworkPolicy select the pods that only their nodes and the runtime may reach.
	labelMTLS = "fairlead.dev/mtls"
	// keyIdentity precedes the name of a file of the certificate, in an instance's Secret.
	keyIdentity = "identity."
	// volumeDelay is how long a kubelet may take to update a mounted Secret, once its pod has changed.
	volumeDelay = 10 * time.Second
)

// attach adds the pod's certificate, its name server, and what its node's proxy needs to know.
func (b podBuilder) attach(spec driver.Spec, cfg Config) error {
	s := &b.pod.Spec
	if cfg.NameServer.IsValid() {
		s.DNSPolicy, s.DNSConfig = corev1.DNSNone, &corev1.PodDNSConfig{
			Nameservers: []string{cfg.NameServer.String()}, Options: []corev1.PodDNSConfigOption{{Name: "ndots", Value: new("5")}},
			Searches: []string{"short." + naming.InternalDomain, b.pod.Namespace + ".svc." + cfg.Domain, "svc." + cfg.Domain, cfg.Domain},
		}
	} else if spec.Template.MTLS {
		return errcode.New(errcode.Invalid, "", "runtime %s has no node proxies, which mutual TLS needs; "+
			"install them and start it with --name-server, or deploy with --no-mtls", cfg.Name)
	}
	if spec.Template.MTLS {
		b.pod.Labels = labels.Merge(b.pod.Labels, labels.Set{labelMTLS: "true"})
	}
	var a fleet.Attachment
	if json.Unmarshal(spec.Network.Hello, &a) != nil { // a dry run has none
		return nil
	}
	files, _ := credential.Load(a.Identity) // [Driver.KeepIdentity] adds one that is missing
	a.Identity = ""
	annotation, err := json.Marshal(a)
	b.pod.Annotations[fleet.AttachmentAnnotation] = string(annotation)
	volume := &corev1.SecretVolumeSource{SecretName: b.secret.Name, Optional: new(true), DefaultMode: new(int32(0o444))}
	for _, name := range []string{credential.FileKey, credential.FileCert, credential.FileBundle, credential.FileManaged} {
		volume.Items = append(volume.Items, corev1.KeyToPath{Key: keyIdentity + name, Path: name})
	}
	for key, content := range identityData(files) {
		if files.Cert != nil {
			b.secret.Data[key] = content
		}
	}
	mount := corev1.VolumeMount{Name: b.volume(fleet.IdentityVolume, corev1.VolumeSource{Secret: volume}), MountPath: IdentityDir, ReadOnly: true}
	zone := &corev1.ObjectFieldSelector{FieldPath: "metadata.labels['" + corev1.LabelTopologyZone + "']"}
	for _, containers := range [][]corev1.Container{s.InitContainers, s.Containers} {
		for i := range containers {
			c := &containers[i]
			c.VolumeMounts = append(c.VolumeMounts, mount)
			if at := slices.IndexFunc(c.Env, func(e corev1.EnvVar) bool { return e.Name == "FAIRLEAD_ZONE" }); at >= 0 {
				c.Env[at].ValueFrom = &corev1.EnvVarSource{FieldRef: zone} // the node's, not the runtime's
			}
		}
	}
	return err
}

func identityData(f credential.Files) map[string][]byte {
	return map[string][]byte{
		keyIdentity + credential.FileKey: f.Key, keyIdentity + credential.FileCert: f.Cert,
		keyIdentity + credential.FileBundle: f.Bundle, keyIdentity + credential.FileManaged: []byte("renewed by the runtime\n"),
	}
}

func identityIn(secret *corev1.Secret) credential.Files {
	file := func(name string) []byte { return secret.Data[keyIdentity+name] }
	return credential.Files{Key: file(credential.FileKey), Cert: file(credential.FileCert), Bundle: file(credential.FileBundle)}
}

// Identity returns the certificate in the pod's Secret, which may have none.
func (p *Pod) Identity() credential.Files {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.identity
}

// KeepIdentity gives an instance the certificate in dir, in the background. It returns false until the pod's
// containers can be expected to have it.
func (d *Driver) KeepIdentity(id, dir string) (current bool) {
	cert, err := os.ReadFile(filepath.Join(dir, credential.FileCert))
	p := d.pod(id)
	if err != nil || p == nil {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if bytes.Equal(cert, p.identity.Cert) {
		return time.Since(p.renewed) > volumeDelay
	}
	if files, err := credential.Load(dir); err == nil {
		p.renewal = &files
		p.changed.Notify()
	}
	return false
}

// renew stores a new certificate in the Secret. It also changes the pod, because the kubelet would otherwise update
// the files only a minute later, and the old CA may be retired before that.
func (p *Pod) renew(ctx context.Context, files *credential.Files) error {
	patch, _ := json.Marshal(map[string]any{"data": identityData(*files)}) // it cannot fail
	touch := fmt.Appendf(nil, `{"metadata":{"annotations":{"fairlead.dev/certificate":%q}}}`, shortHash(string(files.Cert)))
	for _, req := range []*rest.Request{
		p.d.core.Patch(types.MergePatchType).Resource("secrets").Body(patch),
		p.d.core.Patch(types.MergePatchType).Resource("pods").SubResource("status").Body(touch),
	} {
		if err := p.d.write(ctx, req.Namespace(p.namespace).Name(p.name), nil); err != nil && !apierrors.IsNotFound(err) {
			return err
		}
	}
	p.update(func() { p.identity, p.renewed, p.renewal = *files, time.Now(), nil })
	return nil
}

// checkProxy keeps an instance with mutual TLS from being ready until its node's proxy has answered for it. From
// then on, as on a host, its clients' outcomes show whether that is still so.
func (p *Pod) checkProxy() driver.SocketState {
	p.mu.Lock()
	pod, node, done := p.object, p.status.NodeIP, p.proxied || !p.ref.Template.MTLS
	p.mu.Unlock()
	var a fleet.Attachment
	if done || json.Unmarshal([]byte(pod.Annotations[fleet.AttachmentAnnotation]), &a) != nil {
		return driver.SocketState{Listening: true}
	}
	addr, found := netip.AddrPortFrom(node, uint16(a.InboundPort)), false
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: dialTimeout}, "tcp", addr.String(), &tls.Config{
		ServerName: a.Workload, MinVersion: tls.VersionTLS13, InsecureSkipVerify: true, // nothing is sent, and real clients verify the certificate
	})
	if err == nil {
		found = slices.Contains(credential.RevocationEntries(conn.ConnectionState().PeerCertificates[0]), "service/"+a.Workload)
		conn.Close()
	}
	if p.update(func() { p.proxied = found }); found {
		return driver.SocketState{Listening: true}
	}
	return driver.SocketState{Unknown: true, Detail: fmt.Sprintf(
		"the node proxy does not serve mutual TLS at %s: %v; check its log, and the node's firewall", addr, cmp.Or[any](err, "another server answers"))}
}
