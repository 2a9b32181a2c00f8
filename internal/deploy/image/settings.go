package image

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// Settings are the parts of an image's configuration that take effect only through a template. They have the
// JSON format of that configuration.
type Settings struct {
	Volumes      map[string]struct{} `json:",omitempty"`
	ExposedPorts map[string]struct{} `json:",omitempty"`
	Healthcheck  *v1.HealthConfig    `json:",omitempty"`
	Shell        []string            `json:",omitempty"`
}

// SettingsOf returns the settings in an image's configuration.
func SettingsOf(c v1.Config) Settings {
	return Settings{Volumes: c.Volumes, ExposedPorts: c.ExposedPorts, Healthcheck: c.Healthcheck, Shell: c.Shell}
}

// Inspect is like [Client.Resolve], and also returns the image's configuration. That of a multi-platform image comes
// from any of its variants for Linux, because the hosts may have another architecture than this machine.
func (c Client) Inspect(ctx context.Context, reference string, creds Credentials) (digest string, _ v1.Config, _ error) {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	desc, digest, err := c.getVariant(ctx, reference, creds, runsHere, func(p *v1.Platform) bool { return p.OS == "linux" })
	var config *v1.ConfigFile
	if err == nil {
		_, config, err = openVariant(desc)
	}
	if err != nil {
		return "", v1.Config{}, fmt.Errorf("cannot read image %s: %w", reference, err)
	}
	return digest, config.Config, nil
}

// OnlyPort returns the TCP port that an image exposes, or zero unless there is exactly one.
func OnlyPort(c v1.Config) (only int) {
	for entry := range c.ExposedPorts {
		if port, err := strconv.ParseUint(strings.TrimSuffix(entry, "/tcp"), 10, 16); err == nil && port != 0 {
			if only != 0 {
				return 0
			}
			only = int(port)
		}
	}
	return only
}
