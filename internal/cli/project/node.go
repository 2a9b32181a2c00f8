package project

import (
	"cmp"
	"encoding/json"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
)

// defaultNode is the newest release with long-term support.
const defaultNode = "26"

type packageJSON struct {
	Main                                   string
	Scripts, Dependencies, DevDependencies map[string]string
	Engines                                struct{ Node string }
}

func (p packageJSON) uses(name string) bool {
	return p.Dependencies[name] != "" || p.DevDependencies[name] != ""
}

// siteGenerators are the packages whose build writes a static site, each with the directory that gets it, and the command of its
// development server. A start script that runs that server is not for production.
var siteGenerators = []struct{ name, output, devServer string }{
	{"react-scripts", "build", "react-scripts start"},
	{"@docusaurus/core", "build", "docusaurus start"},
	{"@vue/cli-service", "dist", "vue-cli-service serve"},
	{"astro", "dist", "astro dev"},
	{"vite", "dist", "vite"},
}

// builtServers are the packages whose build writes a server, although their projects have no start script.
var builtServers = []struct{ name, command string }{
	{"nuxt", "node .output/server/index.mjs"},
	{"@sveltejs/adapter-node", "node build"},
	{"@astrojs/node", "node dist/server/entry.mjs"},
}

type nodeValues struct {
	Version, Manager, Install, Command, Output string
	// Manifests are the files that the installation needs. They are empty if it may need any.
	Manifests        string
	Corepack, Builds bool
}

func nodeRecipe(d *directory) (Recipe, error) {
	var p packageJSON
	if err := json.Unmarshal([]byte(d.read("package.json")), &p); err != nil {
		d.err = errcode.New(errcode.Invalid, "correct the file", "cannot read %s: %w", filepath.Join(d.path, "package.json"), err)
		return Recipe{}, d.err
	}
	v := nodeInstallation(d, p)
	v.Version = nodeVersion(d, p)
	v.Builds = p.Scripts["build"] != ""
	recipe := Recipe{Name: "Node.js", Ignore: []string{"**/node_modules"}}

	v.Command, v.Output = nodeEntry(d, p, v.Manager)
	switch {
	case v.Output != "":
		recipe.Name, recipe.Dockerfile = "static Node.js", nodeSiteDockerfile(v)
	case v.Command == "":
		return Recipe{}, noWebCommand("Node.js", `add a "start" script to package.json`)
	default:
		recipe.Dockerfile = nodeDockerfile(v)
	}
	return recipe, nil
}

// nodeEntry returns either the command of the project's server, or the directory to which it builds a static site.
func nodeEntry(d *directory, p packageJSON, manager string) (command, output string) {
	if d.procfile.Web != "" {
		return d.procfile.Web, ""
	}
	start := p.Scripts["start"]
	for _, server := range builtServers {
		if p.uses(server.name) && start == "" {
			return server.command, ""
		}
	}
	for _, g := range siteGenerators {
		hasOwnServer := start != "" && !strings.HasPrefix(start+" ", g.devServer+" ") || p.uses("@sveltejs/kit")
		if p.uses(g.name) && p.Scripts["build"] != "" && !hasOwnServer {
			return "", g.output
		}
	}
	switch {
	case start != "" && p.Scripts["prestart"] == "" && !strings.Contains(start, "$npm_"):
		return start, "" // a package manager would not pass signals on
	case start != "":
		return manager + " start", ""
	}
	for _, main := range []string{p.Main, "server.js", "index.js", "app.js"} {
		if plainPath.MatchString(strings.TrimPrefix(main, "./")) && d.has(main) {
			return "node " + main, ""
		}
	}
	return "", ""
}

func nodeInstallation(d *directory, p packageJSON) nodeValues {
	v := nodeValues{Manager: "npm", Install: "npm install --include=dev", Manifests: "package.json"}
	switch {
	case d.has("pnpm-lock.yaml"):
		v = nodeValues{Manager: "pnpm", Install: "pnpm install --frozen-lockfile", Corepack: true}
	case d.has("yarn.lock") && d.has(".yarnrc.yml"):
		v = nodeValues{Manager: "yarn", Install: "yarn install --immutable", Corepack: true}
	case d.has("yarn.lock"):
		v = nodeValues{Manager: "yarn", Install: "yarn install --frozen-lockfile", Corepack: true}
	case d.has("package-lock.json"):
		v.Install, v.Manifests = "npm ci --include=dev", "package.json package-lock.json"
	}
	runsScripts := slices.ContainsFunc([]string{"preinstall", "install", "postinstall", "prepare"}, func(s string) bool { return p.Scripts[s] != "" })
	hasLocalPackages := find(`("workspaces"|"file:)`, d.read("package.json")) != ""
	if runsScripts || hasLocalPackages || d.has(".npmrc") {
		v.Manifests = ""
	}
	return v
}

// nodeVersion returns the major version that the project names. A range without an upper limit allows the default.
func nodeVersion(d *directory, p packageJSON) string {
	const exact = `^[v^~=\s]*(\d+)`
	return cmp.Or(find(exact, d.read(".nvmrc")), find(exact, d.read(".node-version")), find(exact, p.Engines.Node),
		find(`^>=\s*(\d+)\S*\s+<`, p.Engines.Node), defaultNode)
}
