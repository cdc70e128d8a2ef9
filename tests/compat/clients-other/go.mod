module kontiki/tests/clients

go 1.26.0

replace kontiki/tests/member => ../go/member

require kontiki/tests/member v0.0.0
