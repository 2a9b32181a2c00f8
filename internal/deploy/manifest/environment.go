package manifest

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/authz/rbac"
	"github.com/fairlead-platform/fairlead/internal/base/userfile"
	"github.com/fairlead-platform/fairlead/internal/deploy/service"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

func (c converter) environment() {
	c.t.Env = map[string]string{}
	for i, in := range c.container.EnvFrom {
		at := elementPath(c.path+".envFrom", i)
		if !c.exactlyOne(at, "secretRef and configMapRef", in.Secret != nil, in.ConfigMap != nil) {
			continue
		}
		from := cmp.Or(in.Secret, in.ConfigMap)
		c.addSecretRef(at, in.ConfigMap != nil, workload.SecretRef{
			Name: from.Name, Version: from.Version, Optional: from.Optional, AllKeys: true, Env: in.Prefix,
		})
	}
	seen := map[string]bool{}
	for i, in := range c.container.Env {
		at := elementPath(c.path+".env", i)
		if seen[in.Name] {
			c.add(NoEffect, at, "%s is defined again, which replaces the earlier value", in.Name)
		}
		seen[in.Name] = true
		ownsPort := c.isSidecar || c.lacksMainPort() // the host sets no PORT
		if in.Name == "PORT" && ownsPort && in.ValueFrom == nil {
			c.t.Env[in.Name] = c.expand(at+".value", in.Value)
		} else if in.Name != "PORT" || c.isSidecar {
			c.variable(at, in)
		} else if port := c.t.Container.Port; port == 0 || in.Value != strconv.Itoa(port) {
			c.add(Invalid, at, "PORT is always the port to listen on; remove it, or make it equal the image's containerPort")
		}
	}
}

func (c converter) variable(at string, in envVar) {
	c.check(at+".name", workload.CheckEnvName(in.Name))
	value, from := c.expand(at+".value", in.Value), in.ValueFrom
	delete(c.t.Env, in.Name)
	c.t.Secrets = slices.DeleteFunc(c.t.Secrets, func(s workload.SecretRef) bool { return !s.AllKeys && s.Env == in.Name })
	switch {
	case from == nil:
		c.t.Env[in.Name] = value
	case !c.exactlyOne(at, "value and valueFrom", value != "", true):
	case !c.exactlyOne(at+".valueFrom", "secretKeyRef, configMapKeyRef and fieldRef",
		from.Secret != nil, from.ConfigMap != nil, from.Field != nil):
	case from.Field != nil:
		c.t.Env[in.Name] = c.fieldValue(at+".valueFrom.fieldRef.fieldPath", from.Field.FieldPath)
	default:
		ref := cmp.Or(from.Secret, from.ConfigMap).secretRef(from.ConfigMap != nil)
		ref.Env = in.Name
		c.addSecretRef(at+".valueFrom", from.ConfigMap != nil, ref)
	}
}

var variableReference = regexp.MustCompile(`\$\$|\$\([^)]*\)`)

// expand replaces references to earlier variables, by the rules of Kubernetes.
func (c converter) expand(at, value string) string {
	return variableReference.ReplaceAllStringFunc(value, func(reference string) string {
		if reference == "$$" {
			return "$"
		}
		name := reference[2 : len(reference)-1]
		mayDefine := func(s workload.SecretRef) bool { return s.Env == name || s.AllKeys && strings.HasPrefix(name, s.Env) }
		switch earlier, defined := c.t.Env[name]; {
		case earlier == Redacted || len(earlier) > maxReferencedBytes:
			c.add(Invalid, at, "cannot expand %s: its value is hidden or too long", reference)
		case c.set.expandedBytes > userfile.MaxExpandedBytes: // it has been reported
		case defined:
			if c.set.expandedBytes += len(earlier); c.set.expandedBytes > userfile.MaxExpandedBytes {
				c.add(Invalid, at, "references to variables add more than %d MiB to the manifests; use fewer", userfile.MaxExpandedBytes>>20)
			}
			return earlier
		case name == "PORT" && c.t.Container.Port != 0:
			return strconv.Itoa(c.t.Container.Port)
		case name == "PORT" && !c.isSidecar || slices.ContainsFunc(c.t.Secrets, mayDefine):
			c.add(Unsupported, at, "cannot expand %s, which only the host knows; use it in args, "+
				"or store the whole value as a secret", reference)
		}
		return reference
	})
}

// maxReferencedBytes keeps a chain of references from growing exponentially.
const maxReferencedBytes = 8 << 10

// fieldValue returns the value of a pod field that is the same for every instance.
func (c converter) fieldValue(at, field string) string {
	metadata := c.doc.Spec.Template.Metadata
	switch name, key, _ := strings.Cut(strings.TrimSuffix(field, "']"), "['"); name {
	case "metadata.namespace":
		return cmp.Or(c.doc.Metadata.Namespace, service.DefaultNamespace)
	case "metadata.name":
		c.add(Differs, at, "every instance gets the name of the service; $FAIRLEAD_INSTANCE is unique")
		return c.out.Name
	case "metadata.annotations":
		return metadata.Annotations[key]
	case "metadata.labels":
		if key == "serving.knative.dev/service" || key == "serving.knative.dev/configuration" {
			return c.out.Name
		}
		if !strings.HasPrefix(key, "serving.knative.dev/") {
			return metadata.Labels[key]
		}
	}
	c.add(Unsupported, at, "%s is not supported; use the name, the namespace, or a label or annotation of the template", field)
	return ""
}

// keyAsVersion returns the version that key stands for in Cloud Run, whose secrets have no keys.
func keyAsVersion(key string) (version int, ok bool) {
	n, err := strconv.ParseUint(key, 10, 31)
	return int(n), key == "latest" || err == nil && n > 0
}

func (k keyRef) secretRef(isConfigMap bool) workload.SecretRef {
	ref := workload.SecretRef{Name: k.Name, Key: k.Key, Optional: k.Optional}
	if k.Version != nil {
		ref.Version = *k.Version
	} else if version, ok := keyAsVersion(k.Key); ok && !isConfigMap {
		ref.Key, ref.Version = "", version
	}
	return ref
}

func (c converter) addSecretRef(at string, isConfigMap bool, ref workload.SecretRef) {
	c.check(at, workload.CheckSecretName(ref.Name))
	if isConfigMap {
		ref.Name = rbac.ConfigMapPrefix + ref.Name
		c.configMapUses = append(c.configMapUses, configMapUse{at, ref.Name})
	}
	c.t.Secrets = append(c.t.Secrets, ref)
}
