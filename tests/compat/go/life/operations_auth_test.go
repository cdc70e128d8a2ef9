package life

import (
	"context"
	"fmt"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// drawAuthChange returns a change of authentication that is valid now. The first two make the user root.
func (l *life) drawAuthChange() operation {
	root, hasRoot := l.state.access.users["root"]
	name, role := oneOf(l, "ann", "bob"), oneOf(l, "reader", "writer")
	found, hasUser := l.state.access.users[name]
	_, hasRole := l.state.access.roles[role]
	switch isEnabled := l.state.access.isEnabled; {
	case !hasRoot:
		return addUser("root", rootPassword)
	case len(root.roles) == 0:
		return grantRole("root", "root")
	case !isEnabled && l.oneIn(2), l.oneIn(8):
		return switchAuth(!isEnabled)
	case !hasUser:
		return addUser(name, fmt.Sprint("first", l.nextSerial()))
	case !hasRole:
		return addRole(role)
	case isEnabled && l.oneIn(3):
		return changePassword(name, fmt.Sprint("later", l.nextSerial()))
	case !slices.Contains(found.roles, role):
		return grantRole(name, role)
	default:
		return oneOf(l, grantPrefix(role, l.drawKey("a/")), grantPrefix(role, l.drawKey("b/")), deleteUser(name), deleteRole(role))
	}
}

func switchAuth(isEnabled bool) operation {
	return operation{fmt.Sprint("enable auth: ", isEnabled),
		func(ctx context.Context, client *clientv3.Client) error {
			if isEnabled {
				return errorOf(client.AuthEnable(ctx))
			}
			return errorOf(client.AuthDisable(ctx))
		},
		func(s *state) { s.access.isEnabled = isEnabled }}
}

func addUser(name, password string) operation {
	return operation{"add user " + name,
		func(ctx context.Context, client *clientv3.Client) error {
			return errorOf(client.UserAdd(ctx, name, password))
		},
		func(s *state) { s.access.users[name] = user{password: password} }}
}

func changePassword(name, password string) operation {
	return operation{"change the password of " + name,
		func(ctx context.Context, client *clientv3.Client) error {
			return errorOf(client.UserChangePassword(ctx, name, password))
		},
		func(s *state) { s.access.users[name] = user{password, s.access.users[name].roles} }}
}

func deleteUser(name string) operation {
	return operation{"delete user " + name,
		func(ctx context.Context, client *clientv3.Client) error { return errorOf(client.UserDelete(ctx, name)) },
		func(s *state) { delete(s.access.users, name) }}
}

func addRole(role string) operation {
	return operation{"add role " + role,
		func(ctx context.Context, client *clientv3.Client) error { return errorOf(client.RoleAdd(ctx, role)) },
		func(s *state) { s.access.roles[role] = nil }}
}

func grantRole(name, role string) operation {
	return operation{"grant role " + role + " to " + name,
		func(ctx context.Context, client *clientv3.Client) error {
			return errorOf(client.UserGrantRole(ctx, name, role))
		},
		func(s *state) {
			old := s.access.users[name]
			s.access.users[name] = user{old.password, including(old.roles, role)}
		}}
}

func grantPrefix(role, prefix string) operation {
	return operation{"grant prefix " + prefix + " to " + role,
		func(ctx context.Context, client *clientv3.Client) error {
			readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
			return errorOf(client.RoleGrantPermission(ctx, role, prefix, clientv3.GetPrefixRangeEnd(prefix), readWrite))
		},
		func(s *state) { s.access.roles[role] = including(s.access.roles[role], prefix) }}
}

func deleteRole(role string) operation {
	return operation{"delete role " + role,
		func(ctx context.Context, client *clientv3.Client) error { return errorOf(client.RoleDelete(ctx, role)) },
		func(s *state) {
			delete(s.access.roles, role)
			for name, old := range s.access.users {
				roles := slices.DeleteFunc(slices.Clone(old.roles), func(other string) bool { return other == role })
				s.access.users[name] = user{old.password, roles}
			}
		}}
}
