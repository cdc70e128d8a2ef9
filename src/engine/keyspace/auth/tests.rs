use super::*;
use crate::base::prng::Prng;

fn pick<T: Copy>(prng: &mut Prng, from: &[T]) -> T {
    from[(prng.next_u64() % from.len() as u64) as usize]
}

fn random_change(prng: &mut Prng) -> Change {
    let user = pick(prng, &[ROOT, "ann", "a name that is not inline"]).to_owned();
    let role = pick(prng, &[ROOT, "one", "two"]).to_owned();
    let key = pick(prng, &["a", "b"]).into();
    let range_end = pick(prng, &["", "c", "\0"]).into();
    match prng.next_u64() % 16 {
        0 => Change::Enable,
        1 => Change::Disable,
        2 | 3 => Change::AddUser {
            user,
            password: Some(key),
        },
        4 => Change::DeleteUser { user },
        5 => Change::SetPassword {
            user,
            password: key,
        },
        6 | 7 => Change::GrantRole { user, role },
        8 => Change::RevokeRole { user, role },
        9 | 10 => Change::AddRole { role },
        11 => Change::DeleteRole { role },
        12 => Change::Revoke {
            role,
            key,
            range_end,
        },
        _ => Change::Grant {
            role,
            permission: Permission {
                access: pick(prng, &[Access::Read, Access::Write]),
                key,
                range_end,
            },
        },
    }
}

/// Goal: after any changes the rows of a checkpoint give the same table, its size included, and root is never locked out.
#[test]
fn rows_make_the_table_again() {
    let mut prng = Prng::from_seed(1);
    let mut table = AuthTable::default();
    assert_eq!(table.changes(), []);
    for _ in 0..5_000 {
        let change = random_change(&mut prng);
        if table.check(&change) == Ok(true) {
            table.apply(&change);
        }
        let mut again = AuthTable::default();
        for change in table.changes() {
            again.apply(&Change::decode(&change.encode()).unwrap());
        }
        assert_eq!(again, table);
        assert!(!table.is_enabled || table.users[ROOT].roles.contains(ROOT));
    }
    assert!(table.revision > 1_000);
}

/// Goal: the table stops growing at its limit, and a deletion makes room.
#[test]
fn size_is_bounded() {
    let mut table = AuthTable::default();
    let large = "a".repeat(AUTH_BYTES_MAX - ITEM_BYTES);
    let second = Change::AddRole { role: "b".into() };
    table.apply(&Change::AddRole {
        role: large.clone(),
    });
    assert_eq!(table.check(&second), Err(AuthError::TooMany));
    table.apply(&Change::DeleteRole {
        role: large.clone(),
    });
    assert_eq!(table.check(&second), Ok(true));
}

/// Goal: the stored form stays as it is.
#[test]
fn golden_bytes() {
    let permission = Permission {
        access: Access::Write,
        key: "a".into(),
        range_end: "b".into(),
    };
    let change = Change::Grant {
        role: "r".into(),
        permission,
    };
    let stored = b"ab\x09r\xff\xff\xff\xff\xff\xff\xff\x01\xf4\xff\xff\xff\x01\0\0\0\xed\xff\xff\xff\x01\0\0\0\0\0\0\0\0\0\0";
    assert_eq!(change.encode(), stored);
    assert_eq!(Change::decode(&stored[1..]), None);
}

/// Goal: merged intervals contain exactly the keys that were added, and a run of such keys is one interval.
#[test]
fn intervals_are_merged() {
    let mut prng = Prng::from_seed(1);
    for _ in 0..500 {
        let mut intervals = intervals::Intervals::default();
        let mut added = [false; 40];
        for _ in 0..12 {
            let start = 1 + prng.below(30) as u8;
            let end = start + prng.below(7) as u8;
            intervals.add(&[start], &[end]);
            added[start.into()..end.into()].fill(true);
        }
        for key in 0..40_u8 {
            let end = (key..40).find(|key| !added[usize::from(*key)]);
            let end = end.filter(|end| *end > key);
            let end = end.map(|end| intervals::End::Before(vec![end]));
            assert_eq!(intervals.end_of(&[key]), end.as_ref());
        }
    }
}
