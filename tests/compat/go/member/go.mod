module kontiki/tests/member

go 1.26.0
