package model

import (
	"context"
	"fmt"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const RootPassword = "secret"

// DrawAuthChange returns a change of authentication that is valid now. The first two make the user root.
func (g *Generator) DrawAuthChange() Operation {
	root, hasRoot := g.State.Access.users["root"]
	name, role := OneOf(g.Random, "ann", "bob"), OneOf(g.Random, "reader", "writer")
	found, hasUser := g.State.Access.users[name]
	_, hasRole := g.State.Access.roles[role]
	switch isEnabled := g.State.Access.isEnabled; {
	case !hasRoot:
		return addUser("root", RootPassword)
	case len(root.roles) == 0:
		return grantRole("root", "root")
	case !isEnabled && g.OneIn(2), g.OneIn(8):
		return switchAuth(!isEnabled)
	case !hasUser:
		return addUser(name, fmt.Sprint("first", g.NextSerial()))
	case !hasRole:
		return addRole(role)
	case isEnabled && g.OneIn(3):
		return changePassword(name, fmt.Sprint("later", g.NextSerial()))
	case !slices.Contains(found.roles, role):
		return grantRole(name, role)
	default:
		return OneOf(g.Random, grantPrefix(role, g.drawKey("a/")), grantPrefix(role, g.drawKey("b/")), deleteUser(name), deleteRole(role))
	}
}

func switchAuth(isEnabled bool) Operation {
	return Operation{fmt.Sprint("enable auth: ", isEnabled),
		func(ctx context.Context, client *clientv3.Client) error {
			if isEnabled {
				return ErrorOf(client.AuthEnable(ctx))
			}
			return ErrorOf(client.AuthDisable(ctx))
		},
		func(s *State) { s.Access.isEnabled = isEnabled }}
}

func addUser(name, password string) Operation {
	return Operation{"add user " + name,
		func(ctx context.Context, client *clientv3.Client) error {
			return ErrorOf(client.UserAdd(ctx, name, password))
		},
		func(s *State) { s.Access.users[name] = user{password: password} }}
}

func changePassword(name, password string) Operation {
	return Operation{"change the password of " + name,
		func(ctx context.Context, client *clientv3.Client) error {
			return ErrorOf(client.UserChangePassword(ctx, name, password))
		},
		func(s *State) { s.Access.users[name] = user{password, s.Access.users[name].roles} }}
}

func deleteUser(name string) Operation {
	return Operation{"delete user " + name,
		func(ctx context.Context, client *clientv3.Client) error { return ErrorOf(client.UserDelete(ctx, name)) },
		func(s *State) { delete(s.Access.users, name) }}
}

func addRole(role string) Operation {
	return Operation{"add role " + role,
		func(ctx context.Context, client *clientv3.Client) error { return ErrorOf(client.RoleAdd(ctx, role)) },
		func(s *State) { s.Access.roles[role] = nil }}
}

func grantRole(name, role string) Operation {
	return Operation{"grant role " + role + " to " + name,
		func(ctx context.Context, client *clientv3.Client) error {
			return ErrorOf(client.UserGrantRole(ctx, name, role))
		},
		func(s *State) {
			old := s.Access.users[name]
			s.Access.users[name] = user{old.password, including(old.roles, role)}
		}}
}

func grantPrefix(role, prefix string) Operation {
	return Operation{"grant prefix " + prefix + " to " + role,
		func(ctx context.Context, client *clientv3.Client) error {
			readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
			return ErrorOf(client.RoleGrantPermission(ctx, role, prefix, clientv3.GetPrefixRangeEnd(prefix), readWrite))
		},
		func(s *State) { s.Access.roles[role] = including(s.Access.roles[role], prefix) }}
}

func deleteRole(role string) Operation {
	return Operation{"delete role " + role,
		func(ctx context.Context, client *clientv3.Client) error { return ErrorOf(client.RoleDelete(ctx, role)) },
		func(s *State) {
			delete(s.Access.roles, role)
			for name, old := range s.Access.users {
				roles := slices.DeleteFunc(slices.Clone(old.roles), func(other string) bool { return other == role })
				s.Access.users[name] = user{old.password, roles}
			}
		}}
}
